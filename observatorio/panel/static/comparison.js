// The comparison of two runs: a table of the main figures, a chart of the latency percentiles, and every figure on request.

import { $, _, get, keepFocus, lasting, make, mark, openDialog, percent, served, twoDecimals, write } from './common.js';
import { describeVerdict } from './run_labels.js';

const INCOMPARABLE = 4; // exit code of a comparison of runs under different conditions
const CHANGES = { // [status that sets the colour and icon, label]
  none: ['same', _('sin cambio demostrado')],
  better: ['met', _('mejor')],
  worse: ['not_met', _('peor')],
  shifted: ['shifted', _('distinto')],
  unknown: ['silent', _('faltan datos')],
};
const MOST_CHANGES = 4; // other figures that join the main table because they changed

let request = null; // the latest request; responses to earlier ones are discarded

/** Compare two runs, each a row of /api/runs with a `label`. */
export async function compare(a, b, anyway = 0) {
  const mine = request = { a, b };
  write($('comparison-a'), a.label);
  write($('comparison-b'), b.label);
  show({ figures: [], warnings: [] }, 'in_flight', _('Comparando…'));
  openDialog($('comparison'));
  const [response, body] = await get(`api/comparison?${new URLSearchParams({ a: a.name, b: b.name, anyway })}`);
  if (mine !== request) return;
  if (response.ok) {
    const [status, sentence] = describe(body);
    const verdicts = { a: describeVerdict(a) ?? _('Sin juzgar'), b: describeVerdict(b) ?? _('Sin juzgar') };
    const agree = verdicts.a === verdicts.b;
    const opening = agree ? _('Veredicto de las dos: «{a}».', verdicts) : _('El veredicto es «{a}» en A, y «{b}» en B.', verdicts);
    show(body, agree ? status : 'shifted', `${opening} ${sentence}`);
  } else {
    show({ figures: [], warnings: [] }, 'refused', body.detail ?? body.title);
  }
}

const hasChanged = ({ change }) => change !== 'none' && change !== 'unknown';

/** Return the status of a comparison, and its conclusion as `compare` words it. */
function describe({ exit, figures, conclusion }) {
  if (exit === INCOMPARABLE) return ['silent', _('Sus cifras no se comparan, porque no se hicieron en las mismas condiciones.')];
  if (!figures.length) return ['silent', _('Sus cifras no se pudieron comparar.')];
  if (figures.some(hasChanged)) return ['shifted', `${conclusion}.`];
  return [exit ? 'silent' : 'same', `${conclusion}.`];
}

function show({ exit, figures, warnings, scope = '' }, status, text) {
  mark($('comparison-result'), status, text);
  $('comparison-warnings').replaceChildren(...warnings.map((warning) => make('li', {}, warning)));
  keepFocus($('comparison-result'), () => { $('anyway').hidden = exit !== INCOMPARABLE; });
  $('comparison-figures').hidden = !figures.length;
  const timed = figures.filter(({ rank }) => rank);
  const stage = (timed.find(({ subject }) => subject === 'end_to_end') ?? timed[0])?.subject;
  const latency = timed.filter(({ subject }) => subject === stage);
  const main = figures.filter((figure) => !figure.rank || (latency.includes(figure) && ['p50', 'p99'].includes(figure.rank)));
  const changed = figures.filter((figure) => hasChanged(figure) && !main.includes(figure)).slice(0, MOST_CHANGES);
  $('comparison-main').replaceChildren(...[...main, ...changed].map(row));
  $('comparison-all').replaceChildren(...figures.map(rowWithInterval));
  write($('comparison-scope'), scope);
  drawChart(latency);
}

function amount({ subject, rank }, value) {
  if (value == null) return '∞';
  if (rank) return lasting(value / 1000);
  return subject === 'service' ? served(value) : percent(value);
}

function row(figure) {
  const [status, words] = CHANGES[figure.change];
  return make('tr', {}, make('th', { scope: 'row' }, figure.title, ' ', make('small', { class: 'mark', 'data-status': status }, words)),
    ...[figure.before, figure.after].map((value) => make('td', { class: 'number' }, amount(figure, value))));
}

function rowWithInterval(figure) {
  const element = row(figure);
  if (figure.low == null || figure.high == null) return element;
  const [low, high] = [figure.low, figure.high].map((end) => (figure.rank ? lasting(end / 1000) : `${twoDecimals(end * 100)}\u00a0pp`));
  element.firstChild.append(make('small', {}, `B − A: ${_('{low} a {high}', { low, high })}`));
  return element;
}

/** Draw two bars per percentile on one scale from zero. An infinite percentile fills the scale. */
function drawChart(figures) {
  $('comparison-chart').hidden = !figures.length;
  if (!figures.length) return;
  const longest = Math.max(1, ...figures.flatMap(({ before, after }) => [before ?? 0, after ?? 0]));
  write($('comparison-stage'), figures[0].title.replace(/, [^,]*$/, ''));
  $('comparison-bars').replaceChildren(...figures.map((figure) => make('div', {}, make('dt', {}, figure.rank),
    ...[['A', figure.before], ['B', figure.after]].map(([side, value]) => {
      const bar = make('dd', { 'data-side': side }, make('i'), `${side} ${amount(figure, value)}`);
      bar.style.setProperty('--share', (value ?? longest) / longest);
      bar.classList.toggle('is-infinite', value == null);
      return bar;
    }))));
}

$('anyway').addEventListener('click', () => compare(request.a, request.b, 1));
