// Draws stacked bars of answers with uPlot, incidents as bands and events as dashed lines.

import { count, day, minute, serverNow } from './common.js';

export const CLASSES = ['available', 'unavailable', 'unanswered', 'refused']; // from the bottom up
const HEIGHT = 190;
const WHOLE_STEPS = [1, 2, 5].flatMap((n) => [1, 10, 100, 1e3, 1e4, 1e5, 1e6].map((ten) => n * ten)).sort((a, b) => a - b);

const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();

/** Convert the counts of each class to uPlot's data. */
export function stack(series) {
  const tops = series.available.map(() => 0);
  const stacked = CLASSES.map((name) => tops.map((top, index) => {
    tops[index] = top + (series[name][index] ?? 0);
    return tops[index] > top ? tops[index] : null; // a layer of height 0 would shine through at the edge
  }));
  const middles = tops.map((_, index) => series.start + (index + 0.5) * series.step);
  return [middles, ...stacked.reverse()]; // the tallest is drawn first, the others over it
}

/** Create a plot of the last `length` seconds. `events` and `incidents` are called at every redraw. */
export function makePlot(box, { length, marks }, { events, incidents, onCursor }) {
  const font = `12px ${getComputedStyle(box).fontFamily}`;
  const axis = { stroke: colour('muted'), font, grid: { stroke: colour('line'), width: 1 }, ticks: { show: false } };
  const look = { paths: uPlot.paths.bars({ size: [0.9], gap: 0 }), width: 0, points: { show: false } };
  const fill = (name) => colour(name === 'available' ? 'calm' : name);
  const words = length > 86400 ? day : minute;
  return new uPlot({
    width: box.clientWidth, height: HEIGHT, padding: [12, 22, 0, 0], legend: { show: false },
    cursor: { drag: { x: false, y: false }, y: false, points: { show: false } },
    series: [{}, ...[...CLASSES].reverse().map((name) => ({ ...look, fill: fill(name) }))],
    scales: {
      x: { range: () => [serverNow() - length, serverNow()] },
      y: { range: (_, low, high) => [0, Math.max(4, high * 1.2)] },
    },
    axes: [
      { ...axis, incrs: marks, space: 46, size: 30, values: (_, splits) => splits.map((time) => words.format(time * 1000)) },
      { ...axis, incrs: WHOLE_STEPS, space: 36, size: 56, values: (_, splits) => splits.map(count) },
    ],
    hooks: {
      drawAxes: [(plot) => shadeIncidents(plot, incidents())],
      draw: [(plot) => markIncidents(plot, incidents()), (plot) => drawEvents(plot, events())],
      setCursor: [({ cursor }) => onCursor(cursor.idx)],
    },
  }, [[], ...CLASSES.map(() => [])], box);
}

/** Return each incident's band and detection line in canvas pixels, cut to the plot. A short incident stays visible. */
function place({ bbox, valToPos }, incidents) {
  const x = (time) => Math.round(valToPos(time, 'x', true));
  const [least, edge] = [3 * devicePixelRatio, bbox.left + bbox.width];
  return incidents.map(({ first_failure: first, detected, recovered }) => {
    const left = Math.max(bbox.left, Math.min(x(first), edge - least));
    const width = Math.max(least, Math.min(edge, x(recovered ?? serverNow())) - left);
    return { left, width, line: detected != null && x(detected) >= bbox.left ? Math.min(edge, x(detected)) : null };
  });
}

/** Shade each incident from its first failure to its recovery, behind the bars. */
function shadeIncidents(plot, incidents) {
  const { ctx, bbox } = plot;
  ctx.save();
  Object.assign(ctx, { fillStyle: colour('refused'), globalAlpha: 0.22 });
  for (const { left, width } of place(plot, incidents)) ctx.fillRect(left, bbox.top, width, bbox.height);
  ctx.restore();
}

/** Draw a ribbon above each incident and a line at its detection, which no bar can cover. */
function markIncidents(plot, incidents) {
  const { ctx, bbox } = plot;
  const pixel = devicePixelRatio;
  ctx.save();
  ctx.fillStyle = colour('refused');
  for (const { left, width, line } of place(plot, incidents)) {
    ctx.fillRect(left, bbox.top - 5 * pixel, width, 5 * pixel);
    if (line !== null) ctx.fillRect(line - pixel, bbox.top, 2 * pixel, bbox.height);
  }
  ctx.restore();
}

function drawEvents({ ctx, bbox, valToPos }, events) {
  const pixel = devicePixelRatio;
  ctx.save();
  ctx.lineWidth = pixel;
  ctx.setLineDash([4 * pixel, 3 * pixel]);
  for (const { at: when, kind, outage } of events) {
    const x = Math.round(valToPos(when, 'x', true));
    ctx.strokeStyle = ctx.fillStyle = colour(kind);
    if (outage?.until != null) { // a bar above the plot shows how long it lasted
      const [from, to] = [Math.max(x, bbox.left), Math.min(valToPos(outage.until, 'x', true), bbox.left + bbox.width)];
      ctx.fillRect(from, bbox.top - 10 * pixel, Math.max(0, to - from), 3 * pixel);
    }
    if (x < bbox.left || x > bbox.left + bbox.width) continue;
    ctx.stroke(new Path2D(`M${x} ${bbox.top}v${bbox.height}`));
    ctx.fill(new Path2D(`M${x} ${bbox.top}l${-5 * pixel} ${-10 * pixel}h${10 * pixel}z`));
  }
  ctx.restore();
}
