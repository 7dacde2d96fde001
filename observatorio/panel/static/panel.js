// Panel entry point: polls /api/state once a second, passes it to each part of the page, and warns of stale data.

import './ask.js';
import { Budget } from './budget.js';
import { showChecks, showLogs } from './checks.js';
import { $, WORDS, _, ago, count, get, ngettext, server, serverNow, write } from './common.js';
import { showPath } from './flow.js';
import { showEvidence } from './headline.js';
import { refreshHistory, showHistory } from './history.js';
import { showIncidents, withOlder } from './incidents.js';
import { refreshRuns } from './runs.js';
import { refreshTarget, showTarget } from './target.js';
import { countTargets, hasNamedTargets, isLive, isOutdated, isWatching, statusOf } from './target_labels.js';
import { failingTargets, refreshTargets, showTargets } from './targets.js';

const POLL_MS = 1000;
const STALE_MS = 3000;

const budget = new Budget('', 'api/budget');
const live = { state: null, etag: null, seen: 0, resumed: Date.now() };

/** Leave out the simulated call center while it has not been used. The API lists it all the same. */
function withoutIdleDefault(state) {
  const { idle_default: isIdle, total, fresh, items } = state.targets;
  if (!isIdle) return state;
  const named = { total: total - 1, fresh: { ...fresh, unknown: fresh.unknown - 1 }, items: items.filter((row) => !row.default) };
  return { ...state, targets: { ...state.targets, ...named } };
}

/** Put the targets and their incidents first if there are named targets, and the experiment otherwise. */
function arrange({ targets }) {
  const order = hasNamedTargets(targets)
    ? ['targets-card', 'incidents-card', 'chart-card', 'path-card', 'headline']
    : ['headline', 'targets-card', 'path-card', 'incidents-card', 'chart-card'];
  if ($('missed').nextElementSibling.id !== order[0]) $('missed').after(...order.map((id) => $(id)));
  $('checks-card').hidden = Boolean(targets.idle_default);
}

function show(state) {
  arrange(state);
  $('broker-away').hidden = state.broker.ok || state.isLost;
  showEvidence(state);
  showTargets(state);
  showPath(state);
  showIncidents('', withOlder('', state.incidents.items), (name) => {
    const target = state.targets.items.find((row) => row.name === name);
    return target ? isOutdated(target, state) : !isWatching(state);
  });
  if (!state.broker.ok) $('no-incidents').hidden = true; // there may be some that cannot be read
  const open = Math.min(state.incidents.open, countTargets(state).down); // those known to be open still
  write($('open-incidents'), open ? ngettext('{n} abierto', '{n} abiertos', open, { n: count(open) }) : '');
  showHistory(state);
  showChecks('', state.checks);
  showLogs(state.logs);
  showTarget(state);
}

async function poll() {
  const headers = live.etag ? { 'If-None-Match': live.etag } : {};
  const [response, state] = await get('api/state', { headers, signal: AbortSignal.timeout(2500) });
  if (response.status !== 304 && !response.ok) return; // `tick` shows the stale-data warning
  live.seen = Date.now();
  live.etag = response.headers.get('ETag');
  if (state) {
    live.state = withoutIdleDefault(state);
    server.offset = state.now - Date.now() / 1000;
    server.target = state.requirement.target;
  }
  live.state.isLost = false;
  show(live.state); // also when unchanged: ages advance, and a paused list may be free to update
}

/** Return the targets' state in a few words, for the browser's tab. */
function summary(state) {
  const { total, items } = state.targets;
  const { up, stale } = countTargets(state);
  if (!isLive(state)) return WORDS.silent;
  if (total === 1) return statusOf(items[0], state)[1];
  const [n] = failingTargets(state);
  if (!n && stale) return _('{n} sin datos recientes', { n: count(stale) });
  return n
    ? ngettext('{n} no disponible', '{n} no disponibles', n, { n: count(n) })
    : ngettext('{n} disponible', '{n} disponibles', up, { n: count(up) });
}

function tick() {
  const now = Date.now();
  const stale = now - Math.max(live.seen, live.resumed) > STALE_MS;
  $('stale').hidden = !stale;
  document.body.classList.toggle('is-stale', stale);
  write($('stale-age'), live.seen ? _('Datos de {ago}.', { ago: ago(live.seen / 1000, now / 1000) }) : _('Todavía no hay datos.'));
  $('link').dataset.link = stale ? 'lost' : live.state?.broker.ok ? 'live' : 'waiting';
  const waiting = live.state ? WORDS.outdated : _('Conectando…');
  write($('link'), { lost: _('Sin conexión'), live: _('En directo'), waiting }[$('link').dataset.link]);
  if (live.state && now - live.seen > STALE_MS) { // also in a tab that was hidden, until its first poll
    live.state.isLost = true;
    if (!document.hidden) show(live.state);
  }
  const known = live.state && !(document.hidden && live.state.isLost) ? [summary(live.state)] : [];
  document.title = [...known, _('Experimento de disponibilidad')].join(' · ');
  const { seen } = live.state?.broker ?? {};
  write($('broker-age'), seen ? _('Datos de {ago}.', { ago: ago(seen, serverNow()) }) : _('Todavía no hay datos.'));
}

async function loop() {
  try {
    if (!document.hidden) { // hidden tabs do not poll
      refreshHistory();
      refreshTargets();
      refreshTarget();
      budget.refresh();
      refreshRuns();
      await poll();
    }
  } finally {
    tick();
    setTimeout(loop, POLL_MS);
  }
}

setInterval(tick, POLL_MS); // also while a poll hangs

document.addEventListener('visibilitychange', () => {
  live.resumed = Date.now();
  tick();
});
loop();
