"use strict";
// Shared helpers of the report pages: colours, localised numbers and times, and responsive charts.

const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();
const faint = (ink, share) => ink + Math.round(share * 255).toString(16).padStart(2, "0"); // every colour is #rrggbb
const language = document.documentElement.lang;
// Matches comun.i18n.figures: Spanish uses a narrow space between thousands and before the percent sign.
const number = (value, options) => new Intl.NumberFormat(language, { useGrouping: "always", ...options })
  .formatToParts(value)
  .map(({ type, value: part }) => (language === "es" && (type === "group" || type === "literal") ? "\u202f" : part))
  .join("");
const rounded = (value) => number(value, { maximumFractionDigits: 1 });
const percent = (share, digits) =>
  number(share, { style: "percent", minimumFractionDigits: digits, maximumFractionDigits: digits });

const axis = (extra) => ({
  stroke: colour("muted"),
  grid: { stroke: colour("line"), width: 1 },
  ticks: { show: false },
  font: `12px ${getComputedStyle(document.body).fontFamily}`,
  ...extra,
});
function showOwnTimes() {
  const day = new Intl.DateTimeFormat(language, { dateStyle: "long", timeStyle: "short", hourCycle: "h23" });
  const fine = new Intl.DateTimeFormat(language, { hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" });
  const point = number(0.5)[1];
  for (const element of document.querySelectorAll("time[data-us]")) {
    const us = Number(element.dataset.us);
    const date = new Date(us / 1000);
    element.dateTime = date.toISOString();
    element.textContent = "fine" in element.dataset
      ? `${fine.format(date)}${point}${String(us % 1e6).padStart(6, "0")}`
      : "tenths" in element.dataset ? `${fine.format(date)}${point}${Math.floor((us % 1e6) / 1e5)}`
      : "clock" in element.dataset ? fine.format(date) : day.format(date);
  }
}


// A chart that fills its container, without legend or cursor.
const makeChart = (root, options, data) => new uPlot({
  width: root.clientWidth, height: root.clientHeight, legend: { show: false }, cursor: { show: false }, ...options,
}, data, root);

// The scale and the axis of shares from `low` to 100 %.
const shares = (low) => {
  const digits = 1 - low < 0.02 ? 2 : 1 - low < 0.2 ? 1 : 0;
  const values = (_, ticks) => ticks.map((tick) => (tick > 1.0000001 ? "" : percent(tick, digits)));
  return [{ range: [low, 1 + (1 - low) * 0.04] }, axis({ size: 62, values })];
};

function stroke({ ctx }, ink, path, dash = []) {
  ctx.save();
  ctx.setLineDash(dash.map((length) => length * devicePixelRatio));
  ctx.lineWidth = 1.5 * devicePixelRatio;
  ctx.strokeStyle = colour(ink);
  ctx.stroke(new Path2D(path));
  ctx.restore();
}

function drawTarget(plot, target) {
  const { left, width } = plot.bbox;
  stroke(plot, "text", `M${left} ${Math.round(plot.valToPos(target, "y", true))}h${width}`, [6, 5]);
}

/** Draw the charts that `make` returns, and redraw them when the window size or colour scheme changes. */
function keepDrawn(make) {
  let charts = [];
  const draw = () => {
    charts.forEach((chart) => chart.destroy());
    charts = make();
  };
  draw();
  let waiting = 0;
  addEventListener("resize", () => {
    cancelAnimationFrame(waiting);
    waiting = requestAnimationFrame(draw);
  });
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", draw);
}

showOwnTimes();
