// The latest checks and log lines. Each list pauses while it is hovered or focused.

import { $, _, describeCause, lasting, logLine, make, moment, reconcile, serverNow, WORDS, write } from './common.js';
import { legs, openTrail } from './trail.js';

const beingRead = (list) => list.matches(':hover, :has(:focus-visible)'); // a tap leaves the focus behind

/** Fill the table of checks whose ids start with `prefix`. */
export function showChecks(prefix, checks) {
  const body = $(`${prefix}checks`);
  $(`${prefix}no-checks`).hidden = checks.length > 0;
  body.closest('.checks-box').hidden = !checks.length;
  if (beingRead(body)) return;
  reconcile(body, checks, ({ id }) => id, checkRow, (row, { requested }) => // add the date once midnight has passed
    write(row.querySelector('button'), moment(requested, serverNow())));
}

function checkRow(check) {
  const open = make('button', { type: 'button', title: check.id });
  open.addEventListener('click', () => openTrail(check));
  const bar = make('span', { class: 'spans', 'aria-hidden': 'true' });
  for (const ms of legs(check.hops)) bar.append(make('i')), bar.lastChild.style.setProperty('--share', ms);
  const status = make('td', {}, make('span', { class: 'mark word', 'data-status': check.status }, WORDS[check.status]));
  if (check.late) status.append(' ', make('small', {}, _('con retraso')));
  if (check.cause) status.append(' ', make('small', { class: 'outside' }, describeCause(check.cause)));
  return make('tr', {}, make('td', {}, open), status,
    make('td', { class: 'trail-column' }, bar), make('td', { class: 'number' }, lasting(check.total_ms)));
}

export function showLogs(lines) {
  if (!beingRead($('logs'))) $('logs').replaceChildren(...lines.map(logLine));
}
