// Tables of incidents with their cause and three times, and a target's MTTR and MTBF.

import { $, WORDS, _, count, fold, get, lasting, make, mark, precisely, reconcile, serverNow, write } from './common.js';
import { nameOf } from './target_labels.js';

const SHOWN = 5; // incidents listed until the user expands the list
const MOST = 1000; // that the store keeps
const EVERY_MS = 10_000;

export const keyOf = ({ target, first_failure: first }) => `${first} ${target}`;
const seconds = (amount) => lasting(amount * 1000);

const stored = new Map(); // by prefix: {query, incidents, due}

/** Return the latest incidents and, while their table is expanded, the older ones that /api/incidents has. */
export function withOlder(prefix, latest, filter = {}) {
  if ($(`${prefix}all-incidents`).getAttribute('aria-expanded') !== 'true') return latest;
  const query = `${new URLSearchParams({ ...filter, limit: MOST })}`;
  if (stored.get(prefix)?.query !== query) stored.set(prefix, { query, incidents: [], due: 0 });
  const older = stored.get(prefix);
  if (performance.now() >= older.due) {
    older.due = performance.now() + EVERY_MS;
    get(`api/incidents?${query}`).then(([, { incidents = older.incidents }]) => Object.assign(older, { incidents }));
  }
  const keys = new Set(latest.map(keyOf));
  return [...latest, ...older.incidents.filter((incident) => !keys.has(keyOf(incident)))];
}

/** Fill the incident table whose ids start with `prefix`. `isOutdated` takes a target's name. */
export function showIncidents(prefix, incidents, isOutdated) {
  const body = $(`${prefix}incidents`);
  body.parentElement.hidden = !incidents.length;
  $(`${prefix}no-incidents`).hidden = incidents.length > 0;
  const shown = fold(incidents, SHOWN, $(`${prefix}all-incidents`), () => showIncidents(prefix, incidents, isOutdated));
  reconcile(body, shown, keyOf, makeRow, (row, incident) => updateRow(row, incident, isOutdated(incident.target)));
}

function makeRow({ target }) {
  const row = $('incident-row').content.firstElementChild.cloneNode(true);
  const link = row.querySelector('a');
  link.href = `#${new URLSearchParams({ target })}`;
  write(link, nameOf(target));
  return row;
}

function updateRow(row, { status, cause, first_failure: first, detected, recovered, removed, unobserved }, isOutdated) {
  const part = (name) => row.querySelector(`[data-fill="${name}"]`);
  const now = serverNow();
  mark(part('cause'), status, nameCause(status, cause));
  write(part('first'), precisely(first, now));
  const [detection, delay] = describeDetection({ first, detected, recovered }, now);
  write(part('detected'), detection);
  write(part('delay'), delay);
  const [end, note] = describeEnd({ first, recovered, removed }, isOutdated, now);
  write(part('recovered'), end);
  write(part('duration'), unobserved ? `${note} · ${_('{time} sin vigilar', { time: seconds(unobserved) })}` : note);
  row.classList.toggle('is-open', recovered == null && !isOutdated);
}

function nameCause(status, cause) {
  if (cause?.code === 'simulated') return _('racha de «No disponible» del receptor simulado');
  return cause?.text ?? (status === 'unanswered' ? WORDS.unanswered : _('causa no registrada'));
}

/** Return the text of the column "Detected", and its note. A streak can end before the monitor has read its answers. */
function describeDetection({ first, detected, recovered }, now) {
  if (detected == null) return [_('no consta'), ''];
  if (recovered != null && recovered < detected) return [_('No a tiempo'), _('terminó antes de que el monitor lo viera')];
  return [precisely(detected, now), _('tras {time}', { time: seconds(detected - first) })];
}

/** Return the text of the column "Recovered", and its note. */
function describeEnd({ first, recovered, removed }, isOutdated, now) {
  if (removed) return [_('No: dejó de vigilarse'), precisely(recovered, now)];
  if (recovered != null) return [precisely(recovered, now), _('duró {time}', { time: seconds(recovered - first) })];
  if (isOutdated) return [_('No se sabe'), _('sin datos recientes')];
  return [_('Sigue abierto'), _('lleva {time}', { time: seconds(now - first) })];
}

/** Show a target's number of incidents and its mean times; nothing if it has had none. */
export function showReliability(list, reliability) {
  list.hidden = !reliability?.incidents;
  if (list.hidden) return;
  const mean = (amount) => (amount == null ? _('aún no se sabe') : seconds(amount));
  list.replaceChildren(...[
    [_('Incidentes'), count(reliability.incidents)],
    [_('Tiempo medio de recuperación (MTTR)'), mean(reliability.mttr)],
    [_('Tiempo medio entre fallos (MTBF)'), mean(reliability.mtbf)],
  ].map(([name, text]) => make('div', {}, make('dt', {}, name), make('dd', {}, text))));
}
