// Draws the probes of a capacity search by their load. Everything it needs is in the page.

(() => {
  const { probes, curve, knee, requirements } = JSON.parse(document.getElementById("data").textContent);
  const inks = { met: "good", not_met: "bad", inconclusive: "unsure" };
  const highest = Math.max(1, ...probes.map(({ load }) => load)) * 1.04;
  // Repeated probes at the same load are drawn side by side.
  const places = probes.map(({ load }, place) => probes.slice(0, place).filter((other) => other.load === load).length);

  const byLoad = (root, [y, vertical], series, data, extra) => makeChart(root, {
    pxAlign: 0,
    scales: { x: { time: false, range: [0, highest] }, y },
    axes: [axis({ grid: { show: false }, size: 30, space: 60, values: (_, ticks) => ticks.map(rounded) }), vertical],
    series: [{}, ...series],
    ...extra,
  }, data);

  function drawIntervals(root) {
    const { target, probes: judged } = requirements[root.dataset.requirement];
    const low = Math.max(0, 1 - (1 - target) * 6); // lower values are clipped to the bottom edge
    const draw = (plot) => {
      const { ctx } = plot;
      const wide = 4 * devicePixelRatio;
      judged.forEach(({ verdict, low: from, high: to }, place) => {
        if (from === null) return;
        const x = plot.valToPos(probes[place].load, "x", true) + wide * (1.5 * places[place] - 0.5);
        const top = plot.valToPos(Math.max(to, low), "y", true);
        const bottom = plot.valToPos(Math.max(from, low), "y", true);
        ctx.fillStyle = colour(inks[verdict]);
        ctx.fillRect(x, Math.min(top, bottom - wide), wide, Math.max(bottom - top, wide));
      });
      drawTarget(plot, target);
    };
    return byLoad(root, shares(low), [{}], [[0, highest], [null, null]], { hooks: { draw: [draw] } });
  }

  function drawThroughput(root) {
    const most = Math.max(1, ...probes.map(({ served }) => served), ...(curve ? curve[1] : []));
    const ink = colour("accent");
    const draw = (plot) => {
      const { ctx, bbox } = plot;
      if (knee !== null) stroke(plot, "unsure", `M${Math.round(plot.valToPos(knee, "x", true)) + 0.5} ${bbox.top}v${bbox.height}`);
      ctx.fillStyle = colour("text");
      for (const { load, served } of probes) {
        if (served === null) continue; // not measured
        ctx.beginPath();
        ctx.arc(plot.valToPos(load, "x", true), plot.valToPos(served, "y", true), 3.5 * devicePixelRatio, 0, 2 * Math.PI);
        ctx.fill();
      }
    };
    const edge = { stroke: faint(ink, 0.35), width: 1, points: { show: false } };
    const [loads, middle, low, high] = curve ?? [[0, highest], [null, null], [null, null], [null, null]];
    const scale = [{ range: [0, most * 1.15] }, axis({ size: 62, values: (_, ticks) => ticks.map(rounded) })];
    return byLoad(root, scale, [edge, edge, { stroke: ink, width: 2.5, points: { show: false } }],
      [loads, high, low, middle], { bands: [{ series: [1, 2], fill: faint(ink, 0.16) }], hooks: { draw: [draw] } });
  }

  keepDrawn(() => [
    ...[...document.querySelectorAll("[data-requirement]")].map(drawIntervals),
    drawThroughput(document.getElementById("throughput")),
  ]);
})();
