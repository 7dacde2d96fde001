// Error budget: polls /api/budget once a minute and shows how many more failures the requirement allows.

import { $, _, count, day, get, make, mark, share, spanHead, write } from './common.js';

const EVERY_MS = 60_000; // the budget changes slowly and costs more to read than the state
const AGAIN_MS = 5_000; // retry delay after a failed request
const WINDOWS = { '7d': _('7 días'), '30d': _('30 días') };
const OUTLOOKS = { // forecast: [status that sets the colour and icon, label]
  spent: ['not_met', _('Ya se han agotado')],
  runs_out: ['waiting'],
  lasts: ['met', _('No se agotan')],
  unsure: ['inconclusive', _('Aún no se puede saber')],
};

let due = 0;

export async function refreshBudget() {
  if (performance.now() < due) return;
  due = Infinity; // one request at a time
  const [response, body] = await get('api/budget', { signal: AbortSignal.timeout(5000) });
  due = performance.now() + (response.ok ? EVERY_MS : AGAIN_MS);
  if (!response.ok) return;
  write($('budget-note'), _('El requisito permite que falle el {share} de las consultas. Aquí se ve cuántos de esos fallos quedan.',
    { share: share(1 - body.target) }));
  $('budget').replaceChildren(...body.windows.map(row));
}

function row({ window, total, allowed, spent, unknown_seconds: unknown, outlook, runs_out: ends }) {
  const head = spanHead(WINDOWS[window], unknown);
  if (!total) return make('tr', {}, head, make('td', { class: 'none', colspan: 2 }, _('sin consultas')));
  const whole = Math.floor(allowed);
  const left = Math.max(0, whole - spent);
  const amount = make('td', {}, make('strong', {}, count(left)),
    make('small', {}, _('de {allowed}; hubo {spent}', { allowed: count(whole), spent: count(spent) })),
    make('progress', { value: left, max: whole || 1, 'aria-hidden': 'true' }));
  const end = make('td', { class: 'mark' });
  const [status, words] = OUTLOOKS[outlook];
  mark(end, status, words ?? until(ends));
  return make('tr', {}, head, amount, end);
}

function until(ends) {
  const [first, last] = ends.map((end) => day.format(end * 1000));
  return first === last ? _('Se agotan el {first}', { first }) : _('Se agotan entre el {first} y el {last}', { first, last });
}
