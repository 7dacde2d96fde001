// Draws the charts of a run. Everything it needs is in the page.

(() => {
  const { timeline, target, marks, lanes } = JSON.parse(document.getElementById("data").textContent);
  const starts = timeline.total.map((_, index) => index * timeline.step);
  const ends = starts.map((start) => start + timeline.step);
  const span = { time: false, range: [0, ends.at(-1) ?? 1] };

  const elapsed = (extra) => axis({
    grid: { show: false },
    size: 30,
    space: 60,
    values: (_, ticks) => ticks.map((tick) => (tick >= 120 ? `${rounded(tick / 60)}\u202fmin` : `${rounded(tick)}\u202fs`)),
    ...extra,
  });

  // Return [left, width] in pixels for each time span, clipped to the chart and at least 2 CSS pixels wide.
  const placed = (spans, { bbox, valToPos }) => spans
    .map(([first, last]) => [
      Math.max(bbox.left, valToPos(first, "x", true)),
      Math.min(bbox.left + bbox.width, valToPos(last, "x", true)),
    ])
    .filter(([from, to]) => to >= from)
    .map(([from, to]) => [from, Math.max(to - from, 2 * devicePixelRatio)]);

  // Annotations on every chart: outages are drawn behind the data, events and injected faults over it.
  function drawSpans(plot) {
    const { ctx, bbox } = plot;
    ctx.save();
    ctx.fillStyle = faint(colour("bad"), 0.12);
    for (const [from, width] of placed(marks.spans, plot)) ctx.fillRect(from, bbox.top, width, bbox.height);
    ctx.restore();
  }

  function drawMarks(plot) {
    const { ctx, bbox, valToPos } = plot;
    for (const [moments, name] of [[marks.good, "good"], [marks.bad, "bad"]]) {
      for (const moment of moments) {
        const x = Math.round(valToPos(moment, "x", true)) + 0.5; // the middle of a pixel: a sharp line
        if (x >= bbox.left && x <= bbox.left + bbox.width) stroke(plot, name, `M${x} ${bbox.top}v${bbox.height}`);
      }
    }
    ctx.save();
    ctx.fillStyle = colour("unsure");
    for (const [from, width] of placed(marks.faults, plot)) ctx.fillRect(from, bbox.top, width, 6 * devicePixelRatio);
    ctx.restore();
  }

  const marked = (...more) => ({ drawClear: [drawSpans], draw: [...more, drawMarks] });

  // Early confidence intervals are very wide, so the axis is fitted to the last three quarters of the run.
  function floor() {
    const settled = timeline.low.slice(Math.floor(timeline.low.length / 4));
    const lowest = Math.min(...settled, ...timeline.ratio.slice(Math.floor(timeline.ratio.length / 4)), target ?? 1);
    return Math.max(0, 1 - (1 - lowest) * 1.15 - 1e-4);
  }

  function drawAvailability(root) {
    const low = floor();
    const [y, vertical] = shares(low);
    const ink = colour("accent");
    const edge = { stroke: faint(ink, 0.35), width: 1, points: { show: false } };
    return makeChart(root, {
      scales: { x: span, y },
      axes: [elapsed(), vertical],
      series: [{}, edge, edge, { stroke: ink, width: 2.5, points: { show: ends.length < 2 } }],
      bands: [{ series: [1, 2], fill: faint(ink, 0.16) }],
      hooks: target === null ? marked() : marked((plot) => drawTarget(plot, target)),
    }, [ends, timeline.high, timeline.low, timeline.ratio]);
  }

  function drawRequests(root) {
    const bars = uPlot.paths.bars({ size: [0.86, 40], align: 1 });
    const failed = timeline.total.map((total, index) => total - timeline.good[index]);
    const unavailable = failed.map((number, index) => number + (timeline.unavailable?.[index] ?? 0));
    return makeChart(root, {
      scales: { x: span, y: { range: [0, Math.max(...timeline.total, 1)] } },
      axes: [elapsed(), axis({
        size: 62,
        space: 28,
        incrs: [1, 2, 5, 10, 20, 50, 100, 200, 500, 1e3, 2e3, 5e3, 1e4, 2e4, 5e4, 1e5],
        values: (_, ticks) => ticks.map(rounded),
      })],
      series: [
        {},
        { paths: bars, fill: colour("calm"), width: 0, points: { show: false } },
        { paths: bars, fill: colour("warn-fill"), width: 0, points: { show: false } },
        { paths: bars, fill: colour("bad"), width: 0, points: { show: false } },
      ],
      hooks: marked(),
    }, [starts, timeline.total, unavailable, failed]);
  }

  // One lane per target. An incident is amber from its first failure, and red from its detection to its recovery.
  function drawLanes(plot) {
    const { ctx, bbox } = plot;
    const [pixel, last] = [devicePixelRatio, span.range[1]];
    const fill = (ink, spans, top, height) => {
      ctx.fillStyle = colour(ink);
      for (const [from, width] of placed(spans, plot)) ctx.fillRect(from, top, width, height * pixel);
    };
    ctx.save();
    ctx.font = `${12 * pixel}px ${getComputedStyle(document.body).fontFamily}`;
    [ctx.textAlign, ctx.textBaseline] = ["left", "bottom"];
    lanes.targets.forEach(([name, incidents], index) => {
      const top = bbox.top + (36 * index + 18) * pixel;
      const detected = incidents.filter(([, at]) => at !== null);
      fill("line", [[0, last]], top, 14);
      fill("warn-fill", incidents.map(([first, , end]) => [first, end ?? last]), top, 14);
      fill("bad", detected.map(([, at, end]) => [at, Math.max(at, end ?? last)]), top, 14);
      fill("text", lanes.alarms.map((at) => [at, at]), top - 2 * pixel, 18);
      ctx.fillStyle = colour("muted");
      ctx.fillText(name, bbox.left, top - 2 * pixel, bbox.width);
    });
    ctx.restore();
  }

  const drawIncidents = (root) => makeChart(root, {
    scales: { x: span, y: { range: [0, 1] } },
    axes: [elapsed(), axis({ size: 62, grid: { show: false }, values: () => [] })],
    series: [{}, {}],
    hooks: { draw: [drawLanes] },
  }, [span.range, [null, null]]);

  const time = (us) => {
    const [value, unit] = us < 1e3 ? [us, "µs"] : us < 1e6 ? [us / 1e3, "ms"] : [us / 1e6, "s"];
    return `${number(value, { maximumSignificantDigits: 3 })}\u202f${unit}`;
  };

  // Return the indices of the values that no line reaches, as when requests are further apart than a step.
  const isolated = (values) => [...values.keys()].filter((index) =>
    values[index] !== null && (values[index - 1] ?? null) === null && (values[index + 1] ?? null) === null);

  // On a logarithmic axis, since an outage takes a thousand times as long as an answer. A point stands at the middle
  // of its step.
  function drawLatency(root) {
    const shown = Object.entries(timeline.latency).flatMap(([stage, ranks]) =>
      Object.entries(ranks).map(([rank, values]) => ({ ink: colour(stage === "get" ? "hop4" : "accent"), rank, values })));
    const known = shown.flatMap(({ values }) => values).filter((value) => value !== null && value > 0);
    const low = Math.floor(Math.log10(Math.min(...known, 1e3)));
    const high = Math.ceil(Math.log10(Math.max(...known, 1e3) + 1));
    const decades = Array.from({ length: high - low + 1 }, (_, place) => 10 ** (low + place));
    return makeChart(root, {
      scales: { x: span, y: { distr: 3, range: [10 ** low, 10 ** high] } },
      axes: [elapsed(), axis({ size: 62, splits: () => decades, values: (_, ticks) => ticks.map(time) })],
      series: [{}, ...shown.map(({ ink, rank, values }) => ({
        stroke: ink,
        width: rank === "p50" ? 2 : 1.5,
        dash: rank === "p50" ? [] : [5, 4],
        points: { show: false, size: rank === "p50" ? 5 : 4, fill: ink, filter: () => isolated(values) },
      }))],
      hooks: marked(),
    }, [starts.map((start) => start + timeline.step / 2), ...shown.map(({ values }) => values)]);
  }

  const drawn = { latency: drawLatency, availability: drawAvailability, requests: drawRequests, incidents: drawIncidents };
  keepDrawn(() => Object.entries(drawn).flatMap(([id, draw]) => {
    const root = document.getElementById(id); // none without requests, or without answers
    return root ? [draw(root)] : [];
  }));
})();
