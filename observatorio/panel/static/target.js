// The detail of one target: its state, a check on demand, history, incidents, availability, error budget and badge.

import { describeAnswer, sendCheck } from './ask.js';
import { Budget } from './budget.js';
import { Chart } from './chart.js';
import { showChecks } from './checks.js';
import { $, _, get, LANGUAGE, mark, openDialog, write } from './common.js';
import { showIncidents, withOlder } from './incidents.js';
import { addressOf, explain, isOutdated, nameOf, statusOf } from './target_labels.js';
import { openTrail } from './trail.js';
import { windowRow } from './windows.js';

const EVERY_MS = 2000;
const FRAGMENT = 'target'; // `#target=NAME` opens a target

const chart = new Chart('target-');
let state = null;
let detail = null; // the open target

export function openTarget(name) {
  const query = new URLSearchParams({ target: name });
  detail = { name, target: null, due: 0, isAsking: false, budget: new Budget('target-', `api/budget?${query}`) };
  write($('target-title'), nameOf(name));
  mark($('target-status'), 'unknown', _('Cargando…'));
  for (const id of ['target-address', 'target-cause', 'target-note', 'target-answer']) write($(id), '');
  delete $('target-answer').dataset.status;
  $('target-body').hidden = $('target-ask').hidden = $('target-trail').hidden = true;
  if (!history.state) history.replaceState(null, '', location.pathname + location.search); // what Back returns to
  openDialog($('target'), `#${new URLSearchParams({ [FRAGMENT]: name })}`);
  refreshTarget();
}

export function showTarget(newState) {
  const isFirst = state === null;
  state = newState;
  if (isFirst) openLinked();
  if (detail) chart.show(state);
}

export async function refreshTarget() {
  const mine = detail;
  if (!mine || performance.now() < mine.due) return;
  mine.due = Infinity; // one request at a time
  const [response, body] = await get(`api/targets/${encodeURIComponent(mine.name)}`, { signal: AbortSignal.timeout(5000) });
  mine.due = performance.now() + EVERY_MS;
  if (mine !== detail) return;
  if (response.ok) return show(body);
  mark($('target-status'), 'silent', body.detail ?? body.title);
  if (mine.target) showCauses(mine.target, { ...state, isLost: true });
}

function showCauses(target, known) {
  const [cause, note] = explain(target, known);
  write($('target-cause'), cause);
  write($('target-note'), note);
  showIncidents('target-', withOlder('target-', target.incidents, { target: target.name }), () => isOutdated(target, known));
}

function show(target) {
  detail.target = target;
  mark($('target-status'), ...statusOf(target, state));
  write($('target-address'), addressOf(target, state));
  showCauses(target, state);
  if ($('target-body').hidden) {
    $('target-body').hidden = $('target-ask').hidden = false;
    showBadge(target.name);
  }
  chart.choose({ target: target.name });
  chart.show(state);
  chart.refresh();
  detail.budget.refresh();
  $('target-windows').replaceChildren(...target.windows.map(windowRow));
  showChecks('target-', target.checks);
}

function showBadge(name) {
  const query = new URLSearchParams({ target: name, lang: LANGUAGE });
  const address = new URL(`badge/availability.svg?${query}`, location.origin + location.pathname);
  $('target-badge').src = address;
  write($('target-markdown'), `![${name}](${address})`);
}

async function ask() {
  const mine = detail;
  if (mine.isAsking) return;
  mine.isAsking = true;
  $('target-trail').hidden = true;
  mark($('target-answer'), 'in_flight', _('Consulta en curso…'));
  const check = await sendCheck(mine.name).catch((error) => error);
  Object.assign(mine, { isAsking: false, due: 0 });
  if (mine !== detail) return;
  if (check instanceof Error) return mark($('target-answer'), 'refused', check.message);
  mark($('target-answer'), check.status, describeAnswer(check));
  $('target-trail').hidden = false;
  $('target-trail').onclick = () => openTrail(check);
}

/** Open the target that the fragment of the page's address, or of a link, names. Return whether it names one. */
function openLinked({ hash } = location) {
  const name = new URLSearchParams(hash.slice(1)).get(FRAGMENT);
  if (name && state) openTarget(name);
  return Boolean(name);
}

$('target-ask').addEventListener('click', ask);
$('target').addEventListener('close', () => {
  if (!$('target').open) detail = null; // it may be reopened before this event is delivered
});
$('incidents').addEventListener('click', (event) => { // following the link would add a second entry to the history
  if (event.target.hash && !(event.ctrlKey || event.metaKey) && openLinked(event.target)) event.preventDefault();
});
addEventListener('hashchange', () => openLinked());
if (history.state?.some((id) => id !== 'target')) history.back(); // a reload reopens no other dialog, so drop its entry
