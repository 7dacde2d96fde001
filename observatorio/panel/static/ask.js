// Sends a single check, and animates the path of the one that the page's main button sends.

import { $, _, at, count, describeCause, get, LANGUAGE, lasting, mark, pause, WORDS, write } from './common.js';
import { DEFAULT } from './target_labels.js';
import { awaitLines, HOPS, legs, openTrail } from './trail.js';

const STATIONS = [...document.querySelectorAll('.station')].map(({ id }) => id.slice('station-'.length)); // in order
const REFUSALS = { // rejection reasons by Retry-After value, because `GET /status` responds only in Spanish
  1: _('ya hay demasiadas consultas en curso'),
  2: _('el broker no pudo guardarla a tiempo'),
  5: _('el reloj de la máquina del monitor marca una hora absurda'),
};
const CAUSES = JSON.parse($('causes').textContent); // texts by code, for the same reason
const TRAVEL_MS = 3200; // animation time for a round trip that really takes a few milliseconds

const calm = matchMedia('(prefers-reduced-motion: reduce)');
let isAsking = false;
let followed = null; // the check whose path is shown

const seconds = (iso) => (iso ? Math.floor(Date.parse(iso) / 1000) + Number(/\.\d+/.exec(iso)?.[0] ?? 0) : null);

async function ask() {
  if (isAsking) return;
  isAsking = true;
  followed = null;
  $('show-trail').hidden = true;
  STATIONS.forEach((id) => arrive(id, ''));
  mark($('answer'), 'in_flight', _('Consulta en curso…'));
  try {
    const check = await sendCheck($('ask-target').value || DEFAULT).catch((error) => mark($('answer'), 'refused', error.message));
    if (check) await follow(check);
  } finally {
    isAsking = false;
  }
}

/** Check a target and return the ended check. Throws an Error that says why if the check is refused. */
export async function sendCheck(target) {
  let [response, body] = await get(`status?${new URLSearchParams({ wait: 10, ...(target !== DEFAULT && { target }) })}`);
  const { id } = body;
  const isAccepted = response.ok;
  while (response.status === 202 || (isAccepted && response.status === 503)) { // 503: broker unreachable; the check is stored
    await pause(500);
    [response, body] = await get(`status/${id}`);
  }
  if (!response.ok && !response.status) throw new Error(body.detail);
  if (!response.ok) throw new Error(_('Rechazada: {why}', { why: whyRefused(response, body) }));
  return { ...body, cause: translated(body.cause), hops: HOPS.map(({ hop }) => seconds(body.hops[hop])) };
}

function translated(cause) {
  if (!cause || !(cause.code in CAUSES)) return cause;
  const text = CAUSES[`${cause.code}:${cause.detail.split(' ')[0]}`] ?? CAUSES[cause.code]; // as `Cause.variant`
  return { ...cause, text: cause.detail ? `${text} (${cause.detail})` : text };
}

function whyRefused(response, { detail, title }) {
  if (response.status === 409) return _('el destino aún no ha enviado su latido, y todavía está a tiempo');
  const said = LANGUAGE === 'es' ? detail : REFUSALS[response.headers.get('Retry-After')];
  return said ?? title ?? response.status;
}

export function describeAnswer({ status, hops, cause }) {
  const total = legs(hops).reduce((sum, ms) => sum + ms, 0);
  const answer = total ? _('{status} en {time}', { status: WORDS[status], time: lasting(total) }) : WORDS[status];
  return cause ? `${answer} · ${describeCause(cause)}` : answer;
}

async function follow(check) {
  const times = legs(check.hops);
  const total = times.reduce((sum, ms) => sum + ms, 0);
  const slower = Math.round(TRAVEL_MS / total);
  const replay = slower > 1 ? _('Su recorrido, a cámara lenta (×{times})', { times: count(slower) }) : _('Su recorrido');
  if (!calm.matches && total > 0) mark($('answer'), 'in_flight', replay);
  arrive('api', at(check.hops[0]));
  for (const [index, ms] of times.entries()) {
    await travel(STATIONS[index], STATIONS[index + 1], Math.max(250, (ms / total) * TRAVEL_MS));
    arrive(STATIONS[index + 1], `+${lasting(ms)}`);
  }
  if (check.status !== 'unanswered') {
    await travel('monitor', 'logs', 400);
    followWriting(check);
  }
  $('token').hidden = true;
  mark($('answer'), check.status, describeAnswer(check));
  $('show-trail').hidden = false;
  $('show-trail').onclick = () => openTrail(check);
}

async function followWriting(check) {
  followed = check;
  if (await awaitLines(check.id, () => followed === check, () => arrive('logs', _('por anotar'), false))) arrive('logs', _('anotada'));
}

function arrive(id, text, isReached = text !== '') {
  const station = $(`station-${id}`);
  station.classList.toggle('reached', isReached);
  write(station.querySelector('.arrived'), text);
}

async function travel(from, to, ms) {
  if (calm.matches) return;
  const [flow, start, end] = [$('flow'), ...[from, to].map((id) => $(`station-${id}`).querySelector('.node'))]
    .map((element) => element.getBoundingClientRect());
  const beside = end.left >= start.right;
  const path = beside
    ? [[start.right, start.top + start.height / 2], [end.left, end.top + end.height / 2]]
    : [[start.left + 28, start.bottom], [end.left + 28, end.top]];
  const frames = path.map(([x, y]) => ({ transform: `translate(${x - flow.left}px, ${y - flow.top}px)` }));
  $('token').hidden = false;
  await $('token').animate(frames, { duration: ms, easing: 'ease-in-out', fill: 'forwards' }).finished;
}

$('ask').addEventListener('click', ask);
