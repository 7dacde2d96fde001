// Error budget: polls /api/budget every few seconds and shows how many more failures the requirement allows.

import { $, _, count, day, get, make, mark, share, spanHead, write } from './common.js';
import { WINDOWS } from './windows.js';

const EVERY_MS = 15_000; // the budget changes slowly and costs more to read than the state
const AGAIN_MS = 5_000; // retry delay after a failed request
const OUTLOOKS = { // forecast: [status that sets the colour and icon, label]
  spent: ['not_met', _('Ya se han agotado')],
  runs_out: ['waiting'],
  lasts: ['met', _('No se agotan')],
  unsure: ['inconclusive', _('Aún no se puede saber')],
};

/** Fills the elements of templates/panel_budget.html whose ids start with `prefix`, from the route at `path`. */
export class Budget {
  due = 0;

  constructor(prefix, path) {
    this.path = path;
    this.rows = make('tbody', { id: `${prefix}budget` }); // a late response for another target fills a detached table
    $(this.rows.id).replaceWith(this.rows);
    this.note = $(`${prefix}budget-note`);
  }

  async refresh() {
    if (performance.now() < this.due) return;
    this.due = Infinity; // one request at a time
    const [response, body] = await get(this.path, { signal: AbortSignal.timeout(5000) });
    this.due = performance.now() + (response.ok ? EVERY_MS : AGAIN_MS);
    if (!response.ok) return;
    write(this.note, _('El requisito permite que falle el {share} de las consultas. Aquí se ve cuántos de esos fallos quedan.',
      { share: share(1 - body.target) }));
    this.rows.replaceChildren(...body.windows.map(row));
  }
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
