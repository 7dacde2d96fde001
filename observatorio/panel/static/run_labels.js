// The name, verdict, judged figures and report link of a run, as the headline and the run list show them.

import { LANGUAGE, WORDS, _, count, lasting, make, ngettext, percent, served, twoDecimals } from './common.js';

const VERDICTS = { ...WORDS, broken: _('Pérdidas, duplicados o descuadre'), failed: _('No se pudo hacer') };
const FORMATS = { // by kind of requirement
  share: percent,
  ratio: percent,
  count,
  time: (microseconds) => lasting(microseconds / 1000),
  rate: (perSecond) => `${twoDecimals(perSecond * 3600)}/h`,
};
const SEVERITY = ['failed', 'broken', 'not_met', 'inconclusive', null, 'met'];

/** Return the status that gives a verdict its colour and icon. */
export const statusOf = (verdict) => ({ broken: 'not_met', failed: 'not_met' })[verdict] ?? verdict ?? 'silent';
export const shortName = ({ name }) => name.replace(/^\d{8}-\d{6}-/, '');

export function describeVerdict({ verdict, acceptance_only: isAcceptanceOnly, partly_read: isPartlyRead }) {
  if (verdict === 'met' && isPartlyRead) return _('Cumple (respuestas leídas en parte)');
  return verdict === 'met' && isAcceptanceOnly ? _('Cumple (solo la aceptación)') : VERDICTS[verdict];
}

export function describeFaults({ faults }) {
  return ngettext('fallo inyectado: {name}', '{n} fallos inyectados', faults.length, { n: count(faults.length), name: faults[0]?.name });
}

export function reportLink(run) {
  const href = `runs/${encodeURIComponent(run.name)}/${run.kind === 'faults' ? 'faults' : 'report'}.html?lang=${LANGUAGE}`;
  return make('a', { href, 'aria-label': _('Informe de {name}', run) }, _('Informe'));
}

/** Return at most `most` list items for a run's requirements and faults, starting with those that decided its verdict. */
export function judgedFigures({ requirements, faults }, most) {
  const own = faults.length === 1 ? faults[0].requirements : []; // a single fault has room for its requirements
  const unexplained = faults.filter((fault) => !own.some(({ verdict }) => verdict === fault.verdict));
  const ofFaults = [...unexplained.map(({ name, verdict }) => ({ text: name, verdict })), ...own];
  const all = [...requirements, ...ofFaults].sort((one, other) => SEVERITY.indexOf(one.verdict) - SEVERITY.indexOf(other.verdict));
  if (all.length <= most) return all.map(figure);
  const rest = all.slice(most - 1).map(figure);
  const summary = make('summary', {}, _('y {n} más', { n: count(rest.length) }));
  return [...all.slice(0, most - 1).map(figure), make('li', {}, make('details', { class: 'more' }, summary, make('ul', {}, ...rest)))];
}

function figure({ text, kind, verdict, observed, service_target: target }) {
  const item = make('li', { class: 'mark', 'data-status': statusOf(verdict) }, make('code', {}, text));
  if (kind && observed != null) item.append(' → ', make('b', {}, target ? served(observed, target) : FORMATS[kind](observed)));
  item.append(make('span', { class: 'unseen' }, ` (${VERDICTS[verdict] ?? _('Sin juzgar')})`));
  return item;
}
