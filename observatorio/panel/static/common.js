// Shared helpers of the panel: translation, number and time formatting, DOM elements and API requests.

export const $ = (id) => document.getElementById(id);

// ---- translation: Spanish source text, looked up in the catalogue ---------------------------------------------------

export const LANGUAGE = document.documentElement.lang;
const catalogue = JSON.parse($('catalogue').textContent);
const filled = (text, values) => text.replace(/\{(\w+)\}/g, (whole, name) => values[name] ?? whole);

export function _(text, values = {}) {
  return filled(catalogue[text] ?? text, values);
}

export function ngettext(one, many, number, values = {}) {
  return filled((catalogue[one] ?? [one, many])[number === 1 ? 0 : 1], values);
}

export const WORDS = {
  // Status labels. panel.css defines each status's colour and icon under the same name.
  available: _('Disponible :)'),
  unavailable: _('No disponible :('),
  unanswered: _('Sin respuesta'),
  refused: _('Rechazada'),
  in_flight: _('En curso'),
  met: _('Cumple'),
  not_met: _('No cumple'),
  inconclusive: _('No concluyente'),
  unknown: _('Sin datos todavía'),
  up: _('En marcha'),
  down: _('Detenido'),
  silent: _('Sin noticias'), // state unknown because the broker is unreachable
  outdated: _('Sin datos recientes'), // shown with the status `silent`
};

// ---- formatting ---------------------------------------------------------------------------------------------------

/** Return a number formatter for the page's language. Spanish groups thousands with a space, as in the CLI. */
function numbers(options) {
  const format = new Intl.NumberFormat(LANGUAGE, { useGrouping: 'always', ...options });
  const apart = { literal: '\u00a0', ...(LANGUAGE === 'es' && { group: '\u202f' }) };
  return (value) => format.formatToParts(value).map((part) => apart[part.type] ?? part.value).join('');
}

const times = (options) => new Intl.DateTimeFormat(LANGUAGE, { hourCycle: 'h23', ...options });
const integer = numbers({ maximumFractionDigits: 0 });
export const share = numbers({ style: 'percent', maximumFractionDigits: 3 }); // for configured values
const measured = numbers({
  style: 'percent', minimumFractionDigits: 2, maximumFractionDigits: 2,
  roundingMode: 'floor', // 99.999 % must not read 100 %
});
export const perSecond = numbers({ maximumFractionDigits: 3 }); // for requested rates
export const twoDecimals = numbers({ minimumFractionDigits: 2, maximumFractionDigits: 2 });
const micros = numbers({ minimumIntegerDigits: 1, minimumFractionDigits: 6, maximumFractionDigits: 6 });
const clock = times({ hour: '2-digit', minute: '2-digit', second: '2-digit' });
export const minute = times({ hour: '2-digit', minute: '2-digit' });
export const day = times({ day: 'numeric', month: 'short' });

export const at = (seconds) => clock.format(seconds * 1000);
const fraction = (seconds) => micros(Math.round((seconds % 1) * 1e6) / 1e6).slice(1); // with its decimal separator
const date = (seconds) => new Date(seconds * 1000).toDateString();
/** The time, with the day unless that is today. */
export const moment = (seconds, now) => (date(seconds) === date(now) ? '' : `${day.format(seconds * 1000)}, `) + at(seconds);
/** As `moment`, to a tenth of a second. */
export const precisely = (seconds, now) => moment(seconds, now) + fraction(seconds).slice(0, 2);
export const exactly = (seconds) => at(seconds) + fraction(seconds);
export const percent = (value) => (value == null ? '—' : measured(value));
const hundredths = new Intl.NumberFormat('en', { maximumFractionDigits: 2, roundingMode: 'halfEven' });
/** A served share, as `round_share` gives it to a report: to the nearest 0.01 %, but not up to its target or to 100 %. */
export function served(value, target = server.target) {
  const rounded = Math.round(hundredths.format((100 * value).toFixed(20)) * 100) / 1e4;
  return percent(value == null || [target, 1].some((limit) => value < limit && limit <= rounded) ? value : rounded);
}
export const between = (low, high) => _('{low} a {high}', { low: percent(low).replace(/\s*%/, ''), high: percent(high) });
export const count = (value) => (value == null ? '—' : integer(value));
// The seconds by which the server's clock is ahead of the browser's, and the availability that it requires.
export const server = { offset: 0, target: 0.99 };
export const serverNow = () => Date.now() / 1000 + server.offset;

const UNITS = [ // [threshold in ms, unit size in ms, unit name]
  [1728e5, 864e5, 'day'], [72e5, 36e5, 'hour'], [12e4, 6e4, 'minute'], [1e3, 1e3, 'second'], [0, 1, 'millisecond'],
];

export function lasting(ms, digits) {
  if (ms == null) return '—';
  const [, size, unit] = UNITS.find(([least]) => Math.abs(ms) >= least); // clock skew can make a duration negative
  const places = digits ?? (size < 6e4 && ms / size < 10 ? 1 : 0);
  return numbers({ style: 'unit', unit, minimumFractionDigits: places, maximumFractionDigits: places })(ms / size);
}

export const ago = (since, now) => _('hace {time}', { time: lasting(Math.max(0, Math.round(now - since)) * 1000, 0) });

// ---- elements ---------------------------------------------------------------------------------------------------

export function make(tag, attributes = {}, ...children) {
  const element = tag.startsWith('svg:')
    ? document.createElementNS('http://www.w3.org/2000/svg', tag.slice(4))
    : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

export function write(element, text) {
  if (element.textContent !== text) element.textContent = text; // a live region must not repeat itself
}

export function mark(element, status, text = WORDS[status]) {
  element.dataset.status = status;
  write(element, text);
}

/** Give `parent` one child per item, reusing the child with the same key so that it keeps its focus and selection. */
export function reconcile(parent, items, keyOf, create, update = () => {}) {
  const focused = document.activeElement;
  const old = new Map([...parent.children].map((child) => [child.dataset.id, child]));
  const children = items.map((item) => {
    const child = old.get(keyOf(item)) ?? create(item);
    child.dataset.id = keyOf(item);
    update(child, item);
    return child;
  });
  if (children.length === parent.children.length && children.every((child, place) => child === parent.children[place])) return;
  parent.replaceChildren(...children);
  if (parent.contains(focused)) focused.focus({ preventScroll: true });
}

/** Call `change`. If it hides, disables or removes the focused element, give the focus to `heir`. */
export function keepFocus(heir, change) {
  const focused = document.activeElement;
  change();
  const isGone = focused.disabled || !focused.getClientRects().length;
  if (isGone && [focused, document.body].includes(document.activeElement)) heir.focus({ preventScroll: true });
}

const CONTROLS = 'a[href], button, input, select, summary';
const canTakeFocus = (element) => !element.disabled && element.checkVisibility();
const openers = new Map(); // by dialog: the control that opened it, and then that control's ancestors

function listWithAncestors(element) {
  return element && element !== document.body ? [element, ...listWithAncestors(element.parentElement)] : [];
}

/** Focus the control that opened a dialog or, if it has gone meanwhile, the first one in what is left around it. */
function restoreFocus(dialog) {
  if (document.activeElement !== document.body && canTakeFocus(document.activeElement)) return;
  const nearby = openers.get(dialog).flatMap((element) => (element.matches(CONTROLS) ? element : [...element.querySelectorAll(CONTROLS)]));
  (nearby.find(canTakeFocus) ?? $('main')).focus({ preventScroll: true });
}

/** Show a dialog, with an entry in the browser's history so that Back closes it. */
export function openDialog(dialog, address = location.href) {
  if (!dialog.open) {
    openers.set(dialog, listWithAncestors(document.activeElement));
    dialog.showModal();
  }
  if (isInHistory(dialog)) history.replaceState(history.state, '', address); // after a reload, or Forward
  else history.pushState([...document.querySelectorAll('dialog[open]')].map(({ id }) => id), '', address);
}

const isInHistory = ({ id }) => history.state?.includes(id);

for (const dialog of document.querySelectorAll('dialog')) {
  dialog.addEventListener('close', () => {
    if (dialog.open) return; // it was reopened before this event was delivered
    restoreFocus(dialog);
    if (isInHistory(dialog)) history.back();
  });
  addEventListener('popstate', () => isInHistory(dialog) || dialog.close());
}

/** Return the first `shown` items, or all once the user has pressed `button`, which then calls `redraw`. */
export function fold(items, shown, button, redraw, label = _('Mostrar más')) {
  const isExpanded = button.getAttribute('aria-expanded') === 'true';
  button.hidden = items.length <= shown;
  write(button, isExpanded ? _('Mostrar menos') : label);
  button.onclick = () => {
    button.setAttribute('aria-expanded', !isExpanded);
    redraw();
  };
  return isExpanded ? items : items.slice(0, shown);
}

/** Return a list item for a line of logs.txt, with its timestamp in an element of its own. */
export function logLine(line) {
  const cut = line.indexOf('] - ') + 1;
  return make('li', {}, make('span', {}, line.slice(0, cut)), line.slice(cut));
}

/** Return the header cell of a time window's row: its label and its unmonitored time. */
export function spanHead(words, unknown) {
  const head = make('th', { scope: 'row' }, words);
  if (unknown) head.append(make('small', {}, _('{time} sin vigilar', { time: lasting(unknown * 1000) })));
  return head;
}

// ---- API requests ------------------------------------------------------------------------------------------------

export const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** Return [response, parsed JSON body]. A network or parse error gives a response with `ok: false`. */
export async function get(path, options = {}) {
  try {
    const headers = { 'Accept-Language': LANGUAGE, ...options.headers };
    const address = new URL(path, location.origin + location.pathname); // drop URL credentials, which fetch rejects
    const response = await fetch(address, { cache: 'no-store', ...options, headers });
    return [response, response.status === 304 ? null : await response.json()];
  } catch {
    return [{ ok: false }, { detail: _('El monitor no responde.') }];
  }
}

/** Return a cause's text. The API's "fallo simulado" would suggest that somebody had injected a fault. */
export function describeCause(cause) {
  return cause?.code === 'simulated' ? _('respuesta del receptor simulado') : cause?.text;
}
