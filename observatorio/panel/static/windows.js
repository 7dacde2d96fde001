// Rows of the table of availability by time window, each figure with its confidence interval.

import { _, between, count, make, percent, served, spanHead } from './common.js';

export const WINDOWS = { '1m': '1 min', '5m': '5 min', '1h': '1 h', '24h': '24 h', '7d': _('7 días'), '30d': _('30 días') };

export function drawInterval(scale, low, ratio, high) {
  for (const [name, value] of Object.entries({ low, ratio, high })) scale.style.setProperty(`--${name}`, value);
}

export function windowRow({ window, service, reported, unknown_seconds: unknown }) {
  return make('tr', {}, spanHead(WINDOWS[window], unknown), ratioCell(reported, percent), ratioCell(service, served));
}

function ratioCell({ ratio, low, high, total }, format) {
  if (ratio == null) return make('td', { class: 'none' }, _('sin consultas'));
  const range = make('small', {}, between(low, high));
  const scale = make('span', { class: 'interval', 'aria-hidden': 'true' }, make('i'), make('b'));
  drawInterval(scale, low, ratio, high);
  return make('td', {}, make('strong', {}, format(ratio)), range, make('small', {}, `n = ${count(total)}`), scale);
}
