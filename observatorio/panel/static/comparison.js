// The comparison of two runs: a table of the main figures, a chart of the latency percentiles, and every figure on request.

import { $, _, count, get, lasting, make, mark, ngettext, percent, twoDecimals, write } from './common.js';

const INCOMPARABLE = 4; // exit code of a comparison of runs under different conditions
const CHANGES = { // [status that sets the colour and icon, label]
  none: ['same', _('sin cambio real')],
  better: ['met', _('mejor')],
  worse: ['not_met', _('peor')],
  shifted: ['shifted', _('distinto')],
  unknown: ['silent', _('faltan datos')],
};
const MOST_CHANGES = 4; // other figures that join the main table because they changed

let request = null; // the latest request; responses to earlier ones are discarded

/** Compare two runs, given as {name, label}. */
export async function compare(a, b, anyway = 0) {
  const mine = request = { a, b };
  write($('comparison-a'), a.label);
  write($('comparison-b'), b.label);
  show({ figures: [], warnings: [] }, 'in_flight', _('Comparando…'));
  if (!$('comparison').open) $('comparison').showModal();
  const [response, body] = await get(`api/comparison?${new URLSearchParams({ a: a.name, b: b.name, anyway })}`);
  if (mine !== request) return;
  if (response.ok) show(body, ...conclusion(body));
  else show({ figures: [], warnings: [] }, 'refused', body.detail ?? body.title);
}

const hasChanged = ({ change }) => change !== 'none' && change !== 'unknown';

function conclusion({ exit, figures, conclusion: sentence }) {
  if (!figures.length) return ['silent', exit === INCOMPARABLE ? _('No son comparables') : sentence || _('No se pudieron comparar')];
  const n = figures.filter(hasChanged).length;
  if (!n) return [exit ? 'silent' : 'same', sentence];
  return ['shifted', ngettext('{n} de {all} cifras difiere más de lo que explica el muestreo',
    '{n} de {all} cifras difieren más de lo que explica el muestreo', n, { n: count(n), all: count(figures.length) })];
}

function show({ exit, figures, warnings, scope = '' }, status, text) {
  mark($('comparison-result'), status, text);
  $('comparison-warnings').replaceChildren(...warnings.map((warning) => make('li', {}, warning)));
  $('anyway').hidden = exit !== INCOMPARABLE;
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

const amount = ({ rank }, value) => (value == null ? '∞' : rank ? lasting(value / 1000) : percent(value));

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
