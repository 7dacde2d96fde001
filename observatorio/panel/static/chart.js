// A target's answers over time, with its incidents and the suite's events. The call center's last five minutes come from
// the state; everything else comes from /api/history.

import { $, WORDS, _, at, count, day, fold, get, lasting, make, minute, reconcile, serverNow, write } from './common.js';
import { keyOf, showReliability } from './incidents.js';
import { CLASSES, makePlot, stack } from './plot.js';
import { DEFAULT } from './target_labels.js';

const REASONS = { // rejection reasons; the remainder (OTHER) is due to causes such as an invalid clock
  overloaded: (n) => _('{n} porque ya había demasiadas consultas en curso', { n }),
  unconfirmed: (n) => _('{n} porque el broker no respondió a tiempo', { n }),
};
const OTHER = (n) => _('{n} por otra causa, como un reloj absurdo en esta máquina', { n });
const LIVE = '5m'; // the span included in /api/state
export const SPANS = { // length, label, refresh interval and candidate tick intervals; times in seconds
  '5m': { length: 300, words: _('los últimos 5 minutos'), every: 5, marks: [60, 120] },
  '1h': { length: 3600, words: _('la última hora'), every: 10, marks: [300, 600, 900, 1800] },
  '24h': { length: 86400, words: _('las últimas 24 horas'), every: 60, marks: [7200, 10800, 21600] },
  '7d': { length: 604800, words: _('los últimos 7 días'), every: 300, marks: [86400, 172800] },
  '30d': { length: 2592000, words: _('los últimos 30 días'), every: 300, marks: [259200, 432000, 864000] },
};
const AGAIN = 5; // retry delay after a failed request, in seconds
const SHOWN = 6; // events that are listed until the user expands the list; all are marked on the chart

const sum = (counts) => counts.reduce((total, n) => total + n, 0);
const eventKey = ({ at: when, kind, text, outage }) => `${when} ${kind} ${outage?.process ?? text}`;
const endOf = ({ at: when, outage }) => outage?.until ?? when;

/** Return whether two events are readings of the same one. An outage's times may be corrected while it is reported. */
function isSameEvent(one, other) {
  if (!one.outage) return eventKey(one) === eventKey(other);
  const isSameProcess = one.kind === other.kind && one.outage.process === other.outage?.process;
  return isSameProcess && one.at <= endOf(other) && other.at <= endOf(one);
}

/** Fills the elements of templates/panel_chart.html whose ids start with `prefix`. */
export class Chart {
  plot = null;
  state = null;
  view = { target: null, span: LIVE, history: null, due: 0 }; // replaced when the target or the span changes

  constructor(prefix) {
    this.$ = (id) => $(prefix + id);
    this.$('spans').addEventListener('click', ({ target }) => target.dataset.span && this.choose({ span: target.dataset.span }));
    new ResizeObserver(([{ contentRect: { width } }]) => width && this.plot?.setSize({ width, height: this.plot.height }))
      .observe(this.$('chart'));
    matchMedia('(prefers-color-scheme: dark)').addEventListener('change', () => this.redraw());
  }

  show(state) {
    this.state = state;
    this.draw();
  }

  choose({ target = this.view.target, span = this.view.span }) {
    if (target === this.view.target && span === this.view.span) return;
    if (target !== this.view.target) showReliability(this.$('reliability'), null);
    this.view = { target, span, history: null, due: 0 };
    for (const button of this.$('spans').children) button.setAttribute('aria-pressed', button.dataset.span === span);
    write(this.$('latency'), _('Cargando…'));
    this.redraw();
    this.refresh();
  }

  /** Fetch the span's history when due. It also supplies the latency percentiles of the live span. */
  async refresh() {
    const { view } = this;
    if (view.target === null || performance.now() < view.due) return;
    view.due = Infinity; // one request at a time
    const query = new URLSearchParams({ target: view.target });
    const [[response, body], [, { reliability }]] = await Promise.all(
      [`api/history?window=${view.span}&${query}`, `api/incidents?limit=1&${query}`]
        .map((path) => get(path, { signal: AbortSignal.timeout(5000) })));
    if (view !== this.view) return;
    view.due = performance.now() + (response.ok ? SPANS[view.span].every : AGAIN) * 1000;
    if (response.ok) view.history = body;
    if (reliability) showReliability(this.$('reliability'), reliability);
    write(this.$('latency'), response.ok ? describeLatency(body) : _('No se pudo leer este tramo; se vuelve a intentar.'));
    this.draw();
  }

  redraw() {
    this.plot?.destroy();
    this.plot = null;
    this.draw();
  }

  draw() {
    if (!this.state || this.view.target === null) return;
    this.plot ??= makePlot(this.$('chart'), SPANS[this.view.span], {
      events: () => this.events(), incidents: () => this.incidents(), onCursor: (index) => this.showLegend(index),
    });
    this.plot.setData(stack(this.series()));
    this.showLegend(this.plot.cursor.idx);
    this.showEvents();
  }

  get isLive() {
    return this.view.span === LIVE && this.view.target === DEFAULT;
  }

  get isLong() {
    return SPANS[this.view.span].length > 86400;
  }

  get start() {
    return serverNow() - SPANS[this.view.span].length;
  }

  moment(time) {
    return this.isLong ? `${day.format(time * 1000)}, ${minute.format(time * 1000)}` : at(time);
  }

  /** Return the chart data: start, step, and the counts for each class and rejection reason. */
  series() {
    if (this.isLive) return this.state.timeline;
    const names = [...CLASSES, ...Object.keys(REASONS)];
    const { points = [], step = 1 } = this.view.history ?? {};
    return { start: points[0]?.at ?? 0, step, ...Object.fromEntries(names.map((name) => [name, points.map((point) => point[name])])) };
  }

  /** Return the span's events. The state has only the latest and the open outages, but has them first. */
  events() {
    const recent = this.state.events;
    const older = (this.view.history?.events ?? [])
      .filter((event) => !event.outage?.is_open && !recent.some((other) => isSameEvent(event, other)));
    return [...older, ...recent]
      .filter((event) => endOf(event) >= this.start && (event.kind !== 'flip' || this.view.target === DEFAULT));
  }

  /** Return the span's incidents. The state has the latest version of the recent ones. */
  incidents() {
    const recent = this.state.incidents.items.filter(({ target }) => target === this.view.target);
    const byKey = new Map([...this.view.history?.incidents ?? [], ...recent].map((incident) => [keyOf(incident), incident]));
    return [...byKey.values()].filter(({ recovered }) => (recovered ?? Infinity) >= this.start);
  }

  showLegend(index) {
    const shown = this.series();
    const isKnown = this.isLive || this.view.history !== null;
    const figure = (name) => (index == null ? sum(shown[name]) : shown[name][index] ?? 0);
    const { words } = SPANS[this.view.span];
    write(this.$('timeline-title'), describeBars(isKnown && shown.step, words));
    const [n, time] = [count(sum(CLASSES.map(figure))), this.moment(shown.start + (index ?? 0) * shown.step)];
    const then = this.isLong ? `${n}, ${time}` : _('{n}, a las {time}', { n, time });
    write(this.$('timeline-note'), !isKnown ? '' : index == null ? _('{n} en total', { n }) : then);
    const present = CLASSES.filter((name, place) => place < 2 || sum(shown[name])); // the two answers are always listed
    this.$('legend').replaceChildren(...present.map((name) =>
      make('li', { class: 'mark', 'data-status': name }, `${WORDS[name]} `, make('b', {}, isKnown ? count(figure(name)) : '—'))));
    const hasIncidents = this.incidents().length > 0;
    this.$('incident-legend').hidden = !hasIncidents;
    this.showReasons(figure);
    this.$('chart').classList.toggle('is-empty', isKnown && !hasIncidents && !sum(CLASSES.map((name) => sum(shown[name]))));
  }

  showReasons(figure) {
    const known = Object.entries(REASONS).map(([name, say]) => [figure(name), say]);
    const rest = figure('refused') - sum(known.map(([n]) => n));
    const parts = [...known, [rest, OTHER]].filter(([n]) => n > 0).map(([n, say]) => say(count(n)));
    write(this.$('why-refused'), _('Rechazadas con 503: {reasons}.', { reasons: parts.join(' · ') }));
    this.$('why-refused').hidden = !parts.length;
  }

  showEvents() {
    const events = this.events().sort((one, other) => other.at - one.at);
    const shown = fold(events, SHOWN, this.$('all-events'), () => this.showEvents(), _('Mostrar los {n}', { n: count(events.length) }));
    reconcile(this.$('events'), shown, eventKey, ({ kind }) => make('li', { 'data-kind': kind }, make('time'), ' ', make('span')),
      (row, event) => {
        write(row.firstChild, this.describeTimes(event));
        write(row.lastChild, event.text);
      });
  }

  /** Return when an event happened and, if it is an outage that is over, when the process was back. */
  describeTimes({ at: when, outage }) {
    const hasReturned = outage?.until != null && !outage.is_open;
    const moments = hasReturned ? [when, outage.until] : [when];
    return [...new Set(moments.map((time) => this.moment(time)))].join('–');
  }
}

function describeBars(step, span) {
  if (!step) return _('Respuestas en {span}', { span });
  if (step === 1) return _('Respuestas por segundo en {span}', { span });
  if (step === 60) return _('Respuestas por minuto en {span}', { span });
  return _('Respuestas cada {time} en {span}', { time: lasting(step * 1000, 0), span });
}

function describeLatency({ latency_ms: latency }) {
  const { p50, p95, p99 } = latency ?? {};
  return p50 == null
    ? ''
    : _('Una respuesta tarda: mediana {p50} · p95 {p95} · p99 {p99}', { p50: lasting(p50), p95: lasting(p95), p99: lasting(p99) });
}
