// The page's chart and the choice of its target. Until the user chooses, it follows the incidents.

import { Chart } from './chart.js';
import { $ } from './common.js';
import { DEFAULT, offerTargets } from './target_labels.js';

const chart = new Chart('');
let chosen = null;

export const refreshHistory = () => chart.refresh();

export function showHistory(state) {
  const target = chosen ?? suggest(state);
  offerTargets($('chart-target'), state, target);
  chart.choose({ target });
  chart.show(state);
}

/** Stay on a target while it is down. Otherwise prefer an open incident, a busy call center, then the last incident. */
function suggest({ targets, incidents, timeline }) {
  if (targets.items.some(({ name, state }) => name === chart.view.target && state === 'down')) return chart.view.target;
  const [latest] = incidents.items.filter(({ target }) => targets.items.some(({ name }) => name === target));
  if (latest && latest.recovered == null) return latest.target;
  const isAsked = ['available', 'unavailable', 'unanswered', 'refused'].some((name) => timeline[name].some(Boolean));
  return isAsked ? DEFAULT : latest?.target ?? targets.items[0]?.name ?? DEFAULT;
}

$('chart-target').addEventListener('change', ({ target }) => {
  chosen = target.value;
  chart.choose({ target: chosen });
});
