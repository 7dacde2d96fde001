// The name, address, state and recent answers of a target, as the list and the detail show them.

import { _, ago, count, describeCause, lasting, make, moment, reconcile, serverNow, share, WORDS } from './common.js';

export const DEFAULT = 'default'; // the call center's name in the API
const PLAIN_SIMULATION = /^bernoulli\?p=[\d.]+(&seed=\d+)?$/;

export const nameOf = (name) => (name === DEFAULT ? _('Receptor de call center') : name);
export const titleOf = ({ name }) => nameOf(name);
export const hasNamedTargets = ({ total, idle_default: isIdle }) => Boolean(isIdle) || total > 1;

/** Return whether the state was read just now: the page reaches the API, and the API the broker. */
export const isLive = ({ isLost, broker }) => !isLost && broker.ok;
/** Return whether the targets' states can change, which also takes a monitor worker. */
export const isWatching = (state) => isLive(state) && state.stations.some(({ id, state: its }) => id === 'monitor' && its === 'up');
/** Return whether a target's last known state may no longer hold. */
export const isOutdated = (target, state) => target.stale || (target.state !== 'unknown' && !isWatching(state));

/** Count the targets by their current state. An outdated target counts only as `stale`. */
export function countTargets(state) {
  const { total, fresh } = state.targets;
  const { up, down } = isWatching(state) ? fresh : { up: 0, down: 0 };
  return { up, down, unknown: fresh.unknown, stale: total - up - down - fresh.unknown };
}

/** Return the status that sets a target's colour and icon, and its label. */
export function statusOf(target, state) {
  if (target.default && state.receptor.status === 'unanswered' && isLive(state)) return ['unanswered', WORDS.unanswered];
  if (isOutdated(target, state)) return ['silent', WORDS.outdated];
  if (target.maintenance_until && target.state === 'unknown') return ['waiting', _('En mantenimiento')];
  const status = { up: 'available', down: 'unavailable' }[target.state] ?? 'unknown';
  return [status, WORDS[status]];
}

export function addressOf({ default: isDefault, address, interval, period, cron }, { receptor: { setting, model } }) {
  const parts = [];
  if (!isDefault) parts.push(address);
  else if (model && !PLAIN_SIMULATION.test(model)) parts.push(model);
  if (isDefault && setting != null) parts.push(_('simula estar disponible el {share} de las veces', { share: share(setting) }));
  if (cron) parts.push(_('debe llamar según {cron}', { cron }));
  else if (period) parts.push(_('debe llamar cada {time}', { time: every(period) }));
  else if (interval) parts.push(_('cada {time}', { time: every(interval) }));
  return parts.filter(Boolean).join(' · ');
}

const every = (seconds) => lasting(seconds * 1000, Number.isInteger(seconds) && seconds < 120 ? 0 : undefined);

/** Return the cause of a current failure, or '', and a note on how long the state has lasted. */
export function explain(target, state) {
  const { deadline, receptor } = state;
  const [status] = statusOf(target, state);
  const now = serverNow();
  if (status === 'silent') return ['', describeLastState(target, now)];
  const since = status === 'unanswered' ? receptor.since : target.since;
  const isFailing = target.state !== 'down' && target.failing > 0 && status !== 'unanswered';
  const isOld = target.default && isLive(state) && status !== 'unanswered' && target.checked && now - target.checked > deadline;
  const parts = [];
  const until = target.maintenance_until;
  if (isFailing && !until) parts.push(_('fallos seguidos: {n}; con {threshold} se abre un incidente', { n: count(target.failing), threshold: count(target.threshold) }));
  else if (since) parts.push(_('desde {time} ({ago})', { time: moment(since, now), ago: ago(since, now) }));
  if (target.queue) {
    parts.push(_('{n} en cola, espera de {time}', { n: count(target.queue.length), time: lasting(target.queue.wait_ms) }));
    if (target.queue.no_probe) parts.push(target.queue.no_probe.text);
  }
  if (target.partly_read) parts.push(_('respuesta leída en parte'));
  if (until) parts.push(_('sin alertas hasta {time}', { time: moment(until, now) }));
  if (isOld && !receptor.is_asked) parts.push(_('última respuesta {ago}: nadie ha preguntado después', { ago: ago(target.checked, now) }));
  else if (isOld) parts.push(_('última respuesta {ago}', { ago: ago(target.checked, now) }));
  if (status === 'unknown' && !isFailing && isLive(state)) {
    if (target.default) parts.push(_('pulse «Consultar estado»'));
    else parts.push(target.period ? _('esperando su primera llamada') : _('esperando la primera respuesta'));
  }
  let cause = (status === 'unavailable' || isFailing ? describeCause(target.cause) : '') ?? '';
  if (cause && status === 'available') cause = _('pero la última consulta falló: {cause}', { cause });
  return [cause, parts.join(' · ')];
}

function describeLastState({ checked, state, cause }, now) {
  const parts = [checked && _('última respuesta {ago}', { ago: ago(checked, now) })];
  if (state === 'up') parts.push(_('entonces estaba disponible'));
  if (state === 'down') parts.push(_('entonces no estaba disponible'));
  return [...parts, cause && state !== 'up' && describeCause(cause)].filter(Boolean).join(' · ');
}

/** Draw one bar per recent answer, the newest on the right. A failure is a shorter bar of another colour. */
export function showStrip(strip, { recent }) {
  if (strip.dataset.recent === recent) return;
  strip.dataset.recent = recent;
  strip.setAttribute('aria-label', _('{good} de {n} disponibles', { good: count(recent.replaceAll('0', '').length), n: count(recent.length) }));
  strip.replaceChildren(...[...recent].map((answer) => make('i', { 'data-status': answer === '1' ? 'available' : 'unavailable' })));
}

/** Fill a `select` with the call center and the targets that the state lists. It is hidden if there is no choice. */
export function offerTargets(select, { targets }, chosen) {
  select.hidden = !hasNamedTargets(targets);
  const names = new Set([DEFAULT, ...[chosen, ...targets.items.map(({ name }) => name)].sort()]);
  const isInUse = select.matches(':focus') && select.value === chosen; // new options would close its list
  if (!isInUse) reconcile(select, [...names], (name) => name, (name) => make('option', { value: name }, nameOf(name)));
  if (select.value !== chosen) select.value = chosen;
}
