// Runs: list them with their reports, mark two for comparison, and start, follow or stop a load run.

import { $, _, at, count, day, fold, get, keepFocus, lasting, make, mark, minute, moment, perSecond, serverNow, WORDS, write } from './common.js';
import { compare } from './comparison.js';
import { showLastRun } from './headline.js';
import { describeFaults, describeVerdict, judgedFigures, reportLink, shortName, statusOf } from './run_labels.js';

const STAGES = {
  starting: _('Empieza'), loading: _('Pone carga'), settling: _('Espera las últimas respuestas y concilia'),
};
const EVERY = { going: 1000, idle: 5000 }; // poll interval in ms
const SHOWN = 8; // runs listed until the user expands the list
const MOST_FIGURES = 4; // per run
const JSON_TYPE = { 'Content-Type': 'application/json' };

const known = { runs: [], marked: [], drawn: '', asked: -Infinity, current: null, seen: null, silent: false, isActing: false };

// ---- requests -----------------------------------------------------------------------------------------------------

/** Fetch the run list and the active run when a poll is due. */
export async function refreshRuns() {
  const isGoing = known.current && known.current.stage !== 'ended';
  if (performance.now() - known.asked < EVERY[isGoing ? 'going' : 'idle']) return;
  known.asked = performance.now();
  const [response, body] = await get('api/runs?kind=all', { signal: AbortSignal.timeout(5000) });
  if (!response.ok) return;
  keepFocus($('current-text'), () => show(body));
  if (known.silent) refuse(''); // the monitor answers again
  known.silent = false;
}

async function act(path, body) {
  if (known.isActing) return; // a double click
  known.isActing = true;
  refuse('');
  const [response, answer] = await get(path, { method: 'POST', headers: JSON_TYPE, body: JSON.stringify(body) });
  if (!response.ok) refuse(answer.detail ?? answer.title);
  known.asked = -Infinity;
  await refreshRuns();
  known.silent = !response.ok && !response.status;
  known.isActing = false;
}

function refuse(text) {
  mark($('run-refusal'), 'refused', text);
  $('run-refusal').hidden = !text;
  if (text) $('run-refusal').scrollIntoView({ block: 'nearest' });
}

// ---- drawing ------------------------------------------------------------------------------------------------------

function show({ runs, current, refusal }) {
  const isGoing = current !== null && current.stage !== 'ended';
  if (!isGoing && known.current && known.current.stage !== 'ended') refuse(''); // clear any "run in progress" error
  Object.assign(known, { runs, current });
  showLastRun(runs);
  if (isGoing) known.seen = current.id; // show the result only for runs seen in progress
  showCurrent(current, isGoing);
  for (const element of $('start').elements) element.disabled = isGoing || refusal !== null;
  write($('start-why'), refusal ?? '');
  $('start-why').hidden = refusal === null;
  $('no-runs').hidden = runs.length > 0;
  $('runs').parentElement.hidden = !runs.length;
  known.marked = known.marked.filter((name) => runs.some((run) => run.name === name));
  const drawn = JSON.stringify([runs, isGoing]);
  if (drawn !== known.drawn) {
    const held = $('runs').contains(document.activeElement) && document.activeElement.getAttribute('aria-label');
    $('runs').replaceChildren(...runs.map(runRow));
    if (held) $('runs').querySelector(`[aria-label="${CSS.escape(held)}"]`)?.focus(); // keep keyboard focus
  }
  known.drawn = drawn;
  foldRuns();
  showMarked();
}

function foldRuns() {
  const rows = [...$('runs').children];
  const shown = fold(rows, SHOWN, $('all-runs'), foldRuns, _('Mostrar las {n}', { n: count(rows.length) }));
  for (const row of rows) row.hidden = !shown.includes(row);
}

function showCurrent(current, isGoing) {
  $('current').hidden = !current || (!isGoing && current.id !== known.seen);
  if ($('current').hidden) return;
  const { stage, name, threads, requests, done, planned, started, stopping, judged, said } = current;
  const doing = stopping ? _('{stage}, deteniéndose', { stage: STAGES[stage] }) : STAGES[stage];
  if (isGoing) {
    const asked = { name, threads: count(threads), requests: count(requests), time: at(started) };
    mark($('current-text'), 'in_flight',
      _('«{name}», {threads} × {requests}, desde las {time}. {stage}: {done} de {planned} peticiones',
        { ...asked, stage: doing, done: count(done), planned: count(planned) }));
  } else if (judged) {
    mark($('current-text'), 'up', _('«{name}» terminó: ya está en la lista', { name }));
  } else if (stopping && !said) {
    mark($('current-text'), 'inconclusive', _('«{name}» se detuvo antes de empezar', { name }));
  } else {
    mark($('current-text'), 'refused', said
      ? _('«{name}» terminó: sin informe. Lo último que dijo: {said}', { name, said })
      : _('«{name}» terminó: sin informe, y no dijo nada', { name }));
  }
  // Screen readers announce stage changes only, not every request.
  write($('current-said'), isGoing ? doing : _('«{name}» terminó', { name }));
  $('current-bar').value = planned ? done / planned : 0;
  $('current-bar').hidden = $('stop').hidden = !isGoing;
  $('stop').disabled = stopping && stage !== 'settling';
}

function runRow(run) {
  const box = make('input', { type: 'checkbox', 'aria-label': _('Marcar {name} para comparar', run), value: run.name });
  box.addEventListener('change', () => choose(run.name, box.checked));
  const what = run.kind === 'faults' ? describeFaults(run) : load(run.asked, run.seconds);
  return make('tr', {}, make('td', {}, run.kind === 'faults' ? '' : box),
    make('th', { scope: 'row' }, shortName(run), make('small', {}, [when(run), run.system, what].filter(Boolean).join(' · '))),
    verdictCell(run),
    make('td', { class: 'judged-column' }, make('ul', { class: 'judged' }, ...judgedFigures(run, MOST_FIGURES))),
    make('td', { class: 'number' }, run.report ? reportLink(run) : '—'));
}

const when = ({ started }) => (started == null ? '' : `${day.format(started * 1000)}, ${minute.format(started * 1000)}`);

function verdictCell(run) {
  const { name, verdict, interrupted } = run;
  const { current } = known;
  const isGoing = current !== null && current.stage !== 'ended' && current.folder === name;
  if (verdict === null) return make('td', { class: 'none' }, isGoing ? WORDS.in_flight : _('Sin juzgar'));
  const cell = make('td', { class: 'mark verdict', 'data-status': statusOf(verdict) }, describeVerdict(run));
  if (interrupted) cell.append(' ', make('small', {}, _('interrumpida')));
  return cell;
}

function load({ threads, requests, rate }, seconds) {
  const users = threads != null ? `${count(threads)} × ${count(requests)}` : _('carga sin anotar');
  const asked = rate != null ? `${perSecond(rate)}/s` : users;
  return seconds == null ? asked : `${asked} · ${lasting(seconds * 1000, 0)}`;
}

// ---- comparison ---------------------------------------------------------------------------------------------------

function choose(name, isMarked) {
  known.marked = known.marked.filter((each) => each !== name);
  if (isMarked) known.marked = [...known.marked, name].slice(-2); // keep the two latest selections
  showMarked();
}

function showMarked() {
  for (const box of $('runs').querySelectorAll('input')) box.checked = known.marked.includes(box.value);
  $('compare').disabled = known.marked.length !== 2;
}

$('start').addEventListener('submit', (event) => {
  event.preventDefault();
  const { threads, requests, name } = event.target.elements;
  act('api/runs', { threads: threads.valueAsNumber, requests: requests.valueAsNumber, name: name.value });
});
$('stop').addEventListener('click', () => act(`api/runs/${known.current.id}/stop`, {}));
$('compare').addEventListener('click', () => {
  const marked = known.runs.filter(({ name }) => known.marked.includes(name)).reverse(); // the older one first
  compare(...marked.map((run) => ({ ...run, label: [shortName(run), run.started && moment(run.started, serverNow())].filter(Boolean).join(' · ') })));
});
