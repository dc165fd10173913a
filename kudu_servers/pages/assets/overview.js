// Draws the graphs of a master's first page, and keeps the page up to date. It builds no markup from data: the graphs
// get only numbers, and the rest arrives as the server has rendered and escaped it.
"use strict";

const REFRESH_MS = 2000;
const TIMEOUT_MS = 12000;
const HEIGHT_PX = 140;
const SPAN_MIN_S = 300;     // a master that has just started shows less than an hour

const rounded = value => String(Number(value.toPrecision(3)));
const inUnits = (step, units) => value => {
  const power = Math.min(Math.floor(Math.log(Math.max(value, 1)) / Math.log(step) + 1e-9), units.length - 1);
  return rounded(value / step ** power) + units[power];
};
const COUNT = {text: inUnits(1000, ["", " k", " M", " G"]), least: 10};
const SIZE = {
  text: inUnits(1024, [" B", " KiB", " MiB", " GiB", " TiB"]), least: 2 ** 20,
  steps: Array.from({length: 50}, (_, power) => 2 ** power),
};
const DURATION = {text: seconds => seconds && seconds < 1 ? `${rounded(seconds * 1000)} ms` : `${rounded(seconds)} s`,
                  least: 0.001};
// By the id of a figure: its unit, and the label of each key of a sample.
const GRAPHS = {
  "written": [COUNT, {rows_written_per_second: "Rows"}],
  "scanned": [COUNT, {rows_scanned_per_second: "Rows"}],
  "write-latency": [DURATION, {write_p99_seconds: "99th percentile", write_p50_seconds: "Median"}],
  "scan-latency": [DURATION, {scan_p99_seconds: "99th percentile", scan_p50_seconds: "Median"}],
  "worst-lag": [{...DURATION, least: 1}, {lag_seconds: "Lag"}],
  "memory": [SIZE, {memory_bytes: "Total", largest_memory_bytes: "Largest server"}],
};

const color = name => getComputedStyle(document.documentElement).getPropertyValue(name).trim();
const clock = (seconds, length) => new Date(seconds * 1000).toISOString().slice(11, 11 + length);

function makeGraph(figure, unit, labels) {
  const axis = {stroke: () => color("--quiet"), grid: {stroke: () => color("--line"), width: 1}, ticks: {show: false},
                font: "11px system-ui, sans-serif"};
  // Without the pointer on a graph, its legend has the latest values.
  const legend = text => (plot, value, series, index) => {
    const shown = index == null ? plot.data[series].at(-1) : value;
    return shown == null ? "–" : text(shown);
  };
  const plot = new uPlot({
    width: figure.clientWidth, height: HEIGHT_PX, padding: [8, 18, 0, 0],
    tzDate: seconds => uPlot.tzDate(new Date(seconds * 1000), "Etc/UTC"),
    cursor: {y: false, drag: {x: false}, sync: {key: "overview"}, bind: {dblclick: () => null}},
    scales: {x: {auto: false}, y: {range: (_, __, most) => [0, Math.max(1.1 * most, unit.least)]}},
    axes: [{...axis, size: 24, space: 60, incrs: [60, 120, 300, 600, 900, 1800],
            values: (_, ticks) => ticks.map(tick => clock(tick, 5))},
           {...axis, size: 64, space: 28, incrs: unit.steps, values: (_, ticks) => ticks.map(unit.text)}],
    series: [{label: "UTC", value: legend(seconds => clock(seconds, 8))}, ...labels.map((label, at) => ({
      label, value: legend(unit.text), width: 1.5, stroke: () => color(`--series-${at}`),
      fill: () => at ? null : `${color("--series-0")}1f`, points: {show: false, size: 4, filter: isolatedPoints},
    }))],
  }, [[], ...labels.map(() => [])], figure);
  new ResizeObserver(() => plot.setSize({width: figure.clientWidth, height: HEIGHT_PX})).observe(figure);
  return plot;
}

// A value between two gaps has no line, so it is drawn as a point.
function isolatedPoints(plot, series) {
  const values = plot.data[series];
  return [...values.keys()].filter(at => values[at] != null && values[at - 1] == null && values[at + 1] == null);
}

async function get(url) {
  const response = await fetch(url, {signal: AbortSignal.timeout(TIMEOUT_MS)});
  if (!response.ok) throw new Error(`status ${response.status}`);
  return response;
}

const graphs = Object.entries(GRAPHS).map(([id, [unit, labels]]) =>
  [makeGraph(document.getElementById(id), unit, Object.values(labels)), Object.keys(labels)]);
let graphsDue = 0;

async function refreshGraphs() {
  if (performance.now() < graphsDue) return;
  const {history, samples} = await (await get("history?format=json")).json();
  const now = history.checked_at, times = samples.map(sample => sample.taken_at);
  for (const [plot, keys] of graphs) {
    plot.batch(() => {
      plot.setData([times, ...keys.map(key => samples.map(sample => sample[key]))]);
      plot.setScale("x", {min: Math.min(times[0] ?? now, now - SPAN_MIN_S), max: now});
    });
  }
  graphsDue = performance.now() + 1000 * history.interval_seconds;
}

async function refreshSections() {
  const page = new DOMParser().parseFromString(await (await get(location.href)).text(), "text/html");
  for (const old of document.querySelectorAll("[data-live]")) {
    const fresh = page.getElementById(old.id);
    // The focus and a selection are kept, unless the cluster's state has changed.
    const isSelected = !getSelection().isCollapsed && getSelection().containsNode(old, true);
    const isInUse = isSelected || old.querySelector(":focus-visible");
    if (old.className !== fresh.className || !isInUse && !old.isEqualNode(fresh)) old.replaceWith(fresh);
  }
}

// A page that its master has left must not go on saying that the cluster is healthy.
async function keepFresh() {
  const stale = document.getElementById("stale");
  for (let freshAt = Date.now(), isFirst = true; ; isFirst = false) {
    try {
      if (isFirst || !document.hidden) {
        if (!isFirst) await refreshSections();
        await refreshGraphs();
        freshAt = Date.now();
        stale.hidden = true;
      }
    } catch (error) {
      stale.textContent = `This master does not respond (${error.message}). ` +
                          `The page shows the cluster as it was at ${clock(freshAt / 1000, 8)} UTC.`;
      stale.hidden = false;
    }
    await new Promise(resolve => setTimeout(resolve, REFRESH_MS));
  }
}

keepFresh();
