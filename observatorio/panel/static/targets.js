// The list of targets, unavailable ones first, with a filter and pages when there are many.

import { $, _, count, get, lasting, make, mark, ngettext, percent, reconcile, write } from './common.js';
import { openTarget } from './target.js';
import { addressOf, countTargets, explain, hasNamedTargets, isLive, isWatching, showStrip, statusOf, titleOf } from './target_labels.js';

const PAGE = 12; // rows
const NAMED = 3; // unavailable targets that the banner names

const list = { state: null, offset: 0, request: null, page: null };
const filters = () => Object.entries({ q: $('target-search').value.trim(), state: $('target-filter').value }).filter(([, value]) => value);
const isFirstPage = () => !list.offset && !filters().length; // which /api/state already includes

export function showTargets(state) {
  list.state = state;
  const { total, items } = state.targets;
  $('target-tools').hidden = total <= PAGE;
  $('more-targets').hidden = total !== 1 || hasNamedTargets(state.targets);
  const { notices = [] } = state.targets;
  $('notices').hidden = !notices.length;
  write($('notices'), notices.join('\n'));
  showTotals(state);
  showBanner(state);
  if (isFirstPage()) showPage(items.slice(0, PAGE), total);
  else if (list.page && !isLive(state)) showPage(...list.page); // it cannot be fetched again, and has to read as old
}

/** Fetch the page that is shown, if the state does not include it. */
export async function refreshTargets() {
  if (isFirstPage() || list.request) return;
  const mine = list.request = {};
  const query = new URLSearchParams([...filters(), ['limit', PAGE], ['offset', list.offset]]);
  if (list.state?.targets.idle_default) query.set('only', 'named');
  const [response, body] = await get(`api/targets?${query}`, { signal: AbortSignal.timeout(5000) });
  if (mine !== list.request) return; // the filter or the page changed meanwhile
  list.request = null;
  if (!response.ok) return;
  if (list.offset && !body.items.length) turnTo(Math.max(0, Math.ceil(body.matched / PAGE) - 1) * PAGE); // the list shrank
  else showPage(body.items, body.matched);
}

function turnTo(offset) {
  Object.assign(list, { offset, request: null });
  if (list.state) showTargets(list.state);
  refreshTargets();
}

function showTotals(state) {
  const { up, down, unknown, stale } = countTargets(state);
  const totals = [
    ['unavailable', down, ngettext('{n} no disponible', '{n} no disponibles', down, { n: count(down) })],
    ['available', up, ngettext('{n} disponible', '{n} disponibles', up, { n: count(up) })],
    ['silent', unknown, _('{n} sin datos', { n: count(unknown) })],
    ['waiting', stale, _('{n} sin datos recientes', { n: count(stale) })],
  ].filter(([, n]) => n && state.targets.total > 1);
  $('target-totals').replaceChildren(...totals.map(([status, , text]) => make('li', { class: 'mark', 'data-status': status }, text)));
}

/** Return the number of targets that are unavailable or unanswered now, and those of them that the state lists. */
export function failingTargets(state) {
  const failing = state.targets.items.filter((row) => ['unavailable', 'unanswered'].includes(statusOf(row, state)[0]));
  return [Math.max(countTargets(state).down, failing.length), failing];
}

function showBanner(state) {
  const [n, failing] = failingTargets(state);
  const names = failing.slice(0, NAMED).map(titleOf).join(', ') + (n > Math.min(NAMED, failing.length) ? '…' : '');
  const text = ngettext('{names} no está disponible ahora', '{n} destinos no están disponibles ahora: {names}', n, { n: count(n), names });
  $('down').hidden = !n;
  write($('down'), n ? text : '');
  const stale = isLive(state) ? countTargets(state).stale : 0; // an unreachable API or broker has its own banner
  const why = isWatching(state)
    ? ngettext('No llegan las respuestas de {n} destino', 'No llegan las respuestas de {n} destinos', stale, { n: count(stale) })
    : _('El trabajador del Monitor está detenido: el estado de los destinos no se actualiza');
  $('unwatched').hidden = !stale;
  write($('unwatched'), stale ? why : '');
}

function showPage(rows, matched) {
  list.page = [rows, matched];
  reconcile($('targets'), rows, ({ name }) => name, makeRow, updateRow);
  $('targets').parentElement.hidden = !rows.length;
  $('no-targets').hidden = rows.length > 0 || !filters().length;
  $('target-pages').hidden = matched <= PAGE;
  const last = list.offset + rows.length;
  write($('target-range'), _('{first} a {last} de {n}', { first: count(list.offset + 1), last: count(last), n: count(matched) }));
  $('previous-targets').setAttribute('aria-disabled', !list.offset); // a disabled button would lose the focus
  $('next-targets').setAttribute('aria-disabled', last >= matched);
}

function makeRow({ name }) {
  const row = $('target-row').content.firstElementChild.cloneNode(true);
  row.querySelector('button').addEventListener('click', () => openTarget(name));
  return row;
}

function updateRow(row, target) {
  const part = (name) => row.querySelector(`[data-fill="${name}"]`);
  const [status, words] = statusOf(target, list.state);
  row.dataset.state = status;
  write(part('name'), titleOf(target));
  write(part('address'), addressOf(target, list.state));
  mark(part('status'), status, words);
  const [cause, note] = explain(target, list.state);
  write(part('cause'), cause);
  write(part('note'), note);
  showStrip(part('strip'), target);
  write(part('availability'), percent(target.availability));
  write(part('latency'), lasting(target.period ? null : target.queue?.wait_ms ?? target.latency_ms)); // nothing asks a heartbeat target
}

for (const id of ['target-search', 'target-filter']) $(id).addEventListener('input', () => turnTo(0));
for (const [id, step] of [['previous-targets', -PAGE], ['next-targets', PAGE]]) {
  $(id).addEventListener('click', () => $(id).getAttribute('aria-disabled') === 'true' || turnTo(Math.max(0, list.offset + step)));
}
