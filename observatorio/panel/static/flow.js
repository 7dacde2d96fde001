// The path of a check: each station's workers, queue and latency, the user's services, and the state of the broker.

import { $, WORDS, _, ago, at, count, lasting, make, mark, ngettext, reconcile, serverNow, write } from './common.js';
import { DEFAULT, isLive, offerTargets } from './target_labels.js';

const STUCK_MS = 2000; // age at which a queued message counts as stuck
const SERVICE_MARKS = { // the status and label of each state of a service
  ready: ['up', WORDS.up],
  starting: ['waiting', _('Aún no está listo')],
  paused: ['down', _('En pausa')],
  down: ['down', WORDS.down],
};

export function showPath(state) {
  state.stations.forEach((station) => showStation(isLive(state) || (station.id === 'api' && !state.isLost)
    ? { ...station, state: station.state === 'unknown' ? 'silent' : station.state }
    : { ...station, state: 'silent', has_error: false, depth: null, oldest_ms: null }));
  offerTargets($('ask-target'), state, $('ask-target').value || (state.targets.idle_default && state.targets.items[0]?.name) || DEFAULT);
  showServices(state);
  showFlow(state);
  showProblems(isLive(state) ? state.problems : []);
  showPending(state);
  showFacts(state);
}

/** Show what needs mending. A problem may end with ": " and an error, or the command that cures it. */
function showProblems(problems) {
  const banner = $('problems');
  banner.hidden = !problems.length;
  if (banner.textContent === problems.join('')) return; // redrawing would clear a selected command
  banner.replaceChildren(...problems.map((problem) => {
    const [text, command] = problem.split(/: (.*)/);
    return command ? make('p', {}, `${text}: `, make('code', {}, command)) : make('p', {}, text);
  }));
}

function showStation(station) {
  const { oldest_ms: age } = station;  // null if the broker does not report it
  const element = $(`station-${station.id}`);
  const fill = (name, text) => {
    const place = element.querySelector(`[data-fill="${name}"]`);
    if (place) write(place, text);
  };
  element.dataset.state = station.has_error ? 'down' : station.state;
  element.classList.toggle('busy', station.depth > 0);
  element.classList.toggle('stuck', isStuck(station));
  fill('queue', station.queue);
  fill('depth', count(station.depth));
  fill('age', station.depth > 0 && age !== 0 ? _('espera {time}', { time: age == null ? '—' : lasting(age) }) : '');
  if (station.has_error) mark(element.querySelector('.alive'), 'down', _('Falla'));
  else mark(element.querySelector('.alive'), station.state,
    station.state === 'up' && station.workers ? _('{n} en marcha', { n: count(station.workers) }) : WORDS[station.state]);
  fill('median', station.median_ms == null ? '' : _('mediana {time}', { time: lasting(station.median_ms) }));
  for (const rank of ['p95', 'p99']) fill(rank, station[`${rank}_ms`] == null ? '' : `${rank} ${lasting(station[`${rank}_ms`])}`);
}

function showServices(state) {
  const create = ({ name }) =>
    make('li', { class: 'station' }, make('div', { class: 'node' }, make('h3', {}, name), make('p', { class: 'alive mark' })));
  $('services-part').hidden = !state.services.length;
  reconcile($('services'), state.services, ({ name }) => name, create, (element, service) => {
    const [status, label] = isLive(state) ? SERVICE_MARKS[service.state] : ['silent', WORDS.silent];
    element.dataset.state = status;
    mark(element.querySelector('.alive'), status, label);
  });
}

const isStuck = ({ depth, oldest_ms: age }) => depth > 0 && age >= STUCK_MS;

function showFlow({ isLost, broker, stations, services }) {
  $('flow').dataset.broker = broker.ok ? 'up' : 'down';
  const down = stations.filter(({ state }) => state === 'down').map(({ title }) => title);
  down.push(...services.filter(({ state }) => state !== 'ready').map(({ name }) => name));
  const queues = new Map(stations.filter(isStuck).map((station) => [station.queue, station]));
  const waiting = [...queues.values()].map(({ queue, depth, oldest_ms: age }) =>
    _('{n} en «{queue}» (el más antiguo, {time})', { n: count(depth), queue, time: lasting(age) }));
  const parts = [];
  const names = down.join(', ');
  if (down.length) parts.push(ngettext('Está detenido: {names}.', 'Están detenidos: {names}.', down.length, { names }));
  const failing = stations.filter((station) => station.has_error).map(({ title }) => title);
  if (failing.length) parts.push(_('Hay un error en: {names}.', { names: failing.join(', ') }));
  if (waiting.length) parts.push(_('Mensajes que esperan: {list}.', { list: waiting.join(', ') }));
  const time = lasting(STUCK_MS, 0);
  const isHidden = stations.some(({ depth, oldest_ms: age }) => depth > 0 && age == null);
  if (!parts.length && isHidden) parts.push(_('Todo está en marcha; el broker no dice cuánto esperan los mensajes.'));
  else if (!parts.length) parts.push(_('Todo está en marcha y ningún mensaje espera más de {time}.', { time }));
  if (isLost) mark($('flow-note'), 'silent', WORDS.outdated);
  else if (!broker.ok) mark($('flow-note'), 'down', _('El broker no responde: no se sabe qué sigue en marcha ni cuánto espera.'));
  else if (broker.write_refusal) mark($('flow-note'), 'down', _('El broker rechaza las escrituras: no se sabe qué sigue en marcha.'));
  else mark($('flow-note'), down.length || failing.length ? 'down' : waiting.length ? 'waiting' : 'up', parts.join(' '));
}

function showPending({ isLost, broker, outbox, deadline }) {
  const { size, oldest_ms: age } = outbox;
  const limit = lasting(deadline * 1000, 0);
  const now = serverNow();
  const since = now - age / 1000;
  const values = { n: count(size), limit, time: at(since), ago: ago(since, now) };
  let text = _('Ninguna consulta en curso; las que lo están no cuentan hasta que terminan o pasan {limit}.', values);
  if (isLost) text = '';
  else if (!broker.ok) text = _('Consultas en curso: no se sabe, el broker no responde.');
  else if (size && age == null) text = ngettext('{n} consulta en curso; no cuenta hasta que termina o pasan {limit}.',
    '{n} consultas en curso; ninguna cuenta hasta que termina o pasan {limit}.', size, values);
  else if (size) text = ngettext('{n} consulta en curso, desde las {time} ({ago}); no cuenta hasta que termina o pasan {limit}.',
    '{n} consultas en curso, la más antigua desde las {time} ({ago}); ninguna cuenta hasta que termina o pasan {limit}.',
    size, values);
  write($('pending'), text);
}

function showFacts({ isLost, broker, resent, dead_letters: dead, failing, refused, unreadable }) {
  const connection = broker.ok ? _('en línea') : _('no responde');
  const facts = isLost ? [] : [
    [_('Broker'), broker.write_refusal ? _('rechaza las escrituras') : connection, !broker.ok || broker.write_refusal],
    [_('Reenviadas'), broker.ok ? count(resent) : '—', false],
    [_('Mensajes inválidos'), broker.ok ? count(dead) : '—', broker.ok && dead > 0],
    ...failing.map((each) => [_('Falla una y otra vez'), _('{loop} de «{process}»: {error}', each), true]),
    ...refused.map(({ code, commands }) => [_('Rechazos del broker'), _('{n} con {code}', { n: count(commands), code }), true]),
    ...unreadable.map(({ key, entries }) => [_('Entradas ilegibles'), _('{n} en «{key}»', { n: count(entries), key }), true]),
  ];
  $('facts').replaceChildren(...facts.map(([name, text, bad]) =>
    make('div', bad ? { class: 'bad' } : {}, make('dt', {}, name), make('dd', {}, text))));
}
