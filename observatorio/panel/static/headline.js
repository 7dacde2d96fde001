// The headline: the last run's verdict, and the evidence that continuous monitoring has collected.

import { SPANS } from './chart.js';
import { $, WORDS, _, ago, count, lasting, mark, ngettext, served, serverNow, share, write } from './common.js';
import { describeFaults, describeVerdict, judgedFigures, reportLink, shortName, statusOf } from './run_labels.js';
import { isLive } from './target_labels.js';
import { drawInterval, windowRow } from './windows.js';

const RULES = { // explanation of each verdict, which must stay valid under continuous monitoring
  met: _('Cumple, aun con observación continua y cortes de hasta un segundo.'),
  not_met: _('No cumple: si cumpliera, casi nunca fallaría tanto.'),
  inconclusive: _('Todavía no se puede decidir.'),
};
const MOST_FIGURES = 4;

let drawn = null;

/** Show the newest run that has a verdict. */
export function showLastRun(runs) {
  const run = runs.find(({ verdict }) => verdict !== null);
  $('no-last-run').hidden = run !== undefined;
  $('last-run-note').hidden = !run;
  write($('last-run-age'), run?.started ? `· ${ago(run.started + (run.seconds ?? 0), serverNow())}` : '');
  if (drawn === JSON.stringify(run)) return; // keep the keyboard focus on the link
  drawn = JSON.stringify(run);
  mark($('last-run'), run ? statusOf(run.verdict) : 'unknown', run ? describeVerdict(run) : _('Todavía ninguna'));
  $('last-run-figures').replaceChildren(...(run ? judgedFigures(run, MOST_FIGURES) : []));
  if (!run) return;
  const name = run.kind === 'faults' ? describeFaults(run) : shortName(run);
  write($('last-run-name'), [name, run.system, run.interrupted && _('interrumpida')].filter(Boolean).join(' · '));
  $('last-run-report').replaceChildren(...(run.report ? ['· ', reportLink(run)] : []));
}

export function showEvidence(state) {
  const { broker, requirement: { metric, target, verdict, window, least }, windows } = state;
  const got = windows.find((each) => each.window === window)?.[metric];
  const asked = { target: share(target), window: SPANS[window].words };
  const figures = { ...asked, got: served(got?.ratio), n: count(got?.total) };
  if (!isLive(state)) mark($('verdict'), 'silent', WORDS.outdated);
  else if (verdict === 'inconclusive') mark($('verdict'), 'in_flight', _('Reuniendo evidencia'));
  else mark($('verdict'), verdict);
  let note = ngettext(
    'El Monitor respondió a tiempo el {got} de {n} consulta al call center en {window}; se exige el {target}.',
    'El Monitor respondió a tiempo el {got} de {n} consultas al call center en {window}; se exige el {target}.',
    got?.total, figures);
  if (got?.ratio == null) note = _('Se exige servicio ≥ {target} en {window}: aún no hay consultas al call center.', asked);
  else if (!isLive(state)) note = _('Lo último que se supo: {note}', { note });
  write($('verdict-note'), !broker.ok && !broker.seen ? _('Todavía no hay datos.') : note);
  const isMissed = verdict === 'not_met' && isLive(state);
  $('missed').hidden = !isMissed;
  write($('missed'), isMissed ? _('El Monitor no cumple el requisito del {target} en {window}.', asked) : '');
  const rule = got?.ratio == null ? [] : [RULES[verdict]];
  if (verdict === 'inconclusive' && target < 1) { // nothing proves 100 %
    rule.push(_('Para demostrarlo hacen falta al menos {time} seguidos sin ningún fallo.', { time: lasting(least * 1000, 0) }));
  }
  write($('verdict-rule'), rule.join(' '));
  const isTooShort = verdict === 'inconclusive' && isLive(state) && target < 1 && got?.ratio >= target;
  $('verdict-needs').hidden = !isTooShort;
  write($('verdict-needs'), _('Una ejecución juzga solo su carga. Aquí se juzga todo el periodo, y eso pide al menos {time} de consultas sin fallos.',
    { time: lasting(least * 1000, 0) }));
  showInterval(got, target);
  $('windows').replaceChildren(...windows.map(windowRow));
}

function showInterval(got, target) {
  $('required').hidden = got?.ratio == null || target === 1;
  if ($('required').hidden) return;
  const from = Math.max(0, 2 * target - 1); // the requirement is at the middle of the scale, 100 % at its right end
  const zoomed = (value) => Math.max(0, (value - from) / (1 - from));
  drawInterval($('required').querySelector('.interval'), zoomed(got.low), zoomed(got.ratio), zoomed(got.high));
  write($('required-low'), `≤ ${share(from)}`);
  write($('required-mark'), _('{target} exigido', { target: share(target) }));
}
