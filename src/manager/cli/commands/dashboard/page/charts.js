// Keeps the agents' samples and draws them with uPlot.

/** @import { Sample } from "./api.js" */
import { get } from "./api.js";
import { colourOf, swatch } from "./cluster.js";
import { byId, element, fill, periodButtons, setNotice } from "./dom.js";
import { HOUR_MS, MINUTE_MS, bytes, dateTime, number, tick } from "./format.js";

/** The agents keep samples for this long. */
const KEPT_MS = 6 * HOUR_MS;
/** Each poll overlaps the previous one, because a host may have added its sample just after it. */
const OVERLAP_MS = 20_000;
const HEIGHT = 128;
const BINARY_STEPS = Array.from({ length: 44 }, (_, power) => 2 ** power);
const WHOLE_STEPS = Array.from({ length: 12 }, (_, power) =>
  [1, 2, 5].map((step) => step * 10 ** power),
).flat();

/**
 * @typedef {object} Measure
 * @property {string} title
 * @property {"requests_per_s" | "fsync_ms" | "db_bytes" | "lag"} field
 * @property {(value: number) => string} format
 * @property {number} leastTop The axis reaches at least this value, so that noise looks flat.
 * @property {number[]} [steps] The allowed distances between ticks.
 */
/** @type {Measure[]} */
const MEASURES = [
  { title: "Requests per second", field: "requests_per_s", format: number, leastTop: 10 },
  { title: "WAL sync latency", field: "fsync_ms", format: (ms) => `${number(ms)} ms`, leastTop: 1 },
  { title: "Database size", field: "db_bytes", format: bytes, leastTop: 1024, steps: BINARY_STEPS },
  { title: "Lag in log entries", field: "lag", format: number, leastTop: 10, steps: WHOLE_STEPS },
];

/** @type {Map<string, Map<number, Sample>>} The samples of each node by time. */
const samples = new Map();
/** @type {{measure: Measure, area: HTMLElement, values: HTMLElement, quota: HTMLElement, plot?: uPlot}[]} */
const charts = [];
/** @type {string[]} */
let names = [];
let spanMs = 15 * MINUTE_MS;
let intervalMs = 10_000;
let lastPoll = { atMs: 0, problems: 0 };
/** The smallest quota in the latest samples; 0 if there is none. */
let quotaBytes = 0;

export function initCharts() {
  periodButtons(
    "load-span",
    { "15 min": 15 * MINUTE_MS, "1 h": HOUR_MS, "6 h": KEPT_MS },
    spanMs,
    (chosen) => {
      spanMs = chosen;
      draw();
    },
  );
  for (const measure of MEASURES) {
    const [area, values, quota] = [
      element("div", "plot"),
      element("div", "values"),
      element("span", "muted"),
    ];
    const chart = { measure, area, values, quota, plot: /** @type {uPlot | undefined} */ (undefined) };
    charts.push(chart);
    byId("charts").append(
      element("figure", "", element("figcaption", "", measure.title, quota), values, area),
    );
    area.tabIndex = 0;
    area.setAttribute("role", "img");
    area.setAttribute("aria-label", `${measure.title}. The arrow keys select a sample.`);
    area.addEventListener("keydown", (event) => chart.plot && moveCursor(chart.plot, event));
    area.addEventListener("blur", () => chart.plot?.setCursor({ left: -10, top: -10 }));
    new ResizeObserver(() => chart.plot?.setSize({ width: area.clientWidth, height: HEIGHT })).observe(area);
  }
}

/** @param {string[]} members The names of the members, whose order selects their colours. */
export function setMembers(members) {
  if (members.join("\n") === names.join("\n")) return;
  names = members;
  fill(byId("legend"), ...names.map((name, index) => element("li", "", swatch(index), name)));
  rebuildCharts();
}

/** Needed after a change of members or theme, because a plot keeps its series and colours. */
export function rebuildCharts() {
  for (const chart of charts) {
    chart.plot?.destroy();
    chart.plot = new uPlot(options(chart), [[]], chart.area);
  }
  draw();
}

/** Fetches the samples since the last poll, or all of them once a host answers again. */
export async function pollHistory() {
  const atMs = Date.now();
  /** @param {number} windowMs */
  const fetchLast = (windowMs) => get("history", { window_ms: String(windowMs) });
  let history = await fetchLast(Math.min(Math.abs(atMs - lastPoll.atMs) + OVERLAP_MS, KEPT_MS));
  if (history.problems.length < lastPoll.problems) history = await fetchLast(KEPT_MS);
  lastPoll = { atMs, problems: history.problems.length };
  intervalMs = history.interval_ms;
  for (const [name, newer] of Object.entries(history.nodes)) {
    const kept = samples.get(name) ?? new Map();
    for (const sample of newer) kept.set(sample.at_ms, sample);
    samples.set(name, kept);
  }
  for (const [name, kept] of samples) {
    for (const sampleMs of kept.keys()) if (sampleMs < atMs - KEPT_MS) kept.delete(sampleMs);
    if (kept.size === 0) samples.delete(name);
  }
  const notices = history.problems.map((problem) => `No samples from ${problem}.`);
  if (samples.size === 0)
    notices.push("No samples yet. Each agent samples its running nodes every 10 seconds.");
  setNotice("load", notices.join(" "));
  draw();
}

function draw() {
  const newest = Math.max(0, ...[...samples.values()].map((kept) => Math.max(...kept.keys())));
  // The axis follows the clock, so that missing samples show as a gap.
  const last = Math.max(newest, (Math.floor(Date.now() / intervalMs) - 2) * intervalMs);
  const times = Array.from(
    { length: spanMs / intervalMs + 1 },
    (_, index) => last - spanMs + index * intervalMs,
  );
  const quotas = names.map((name) => samples.get(name)?.get(newest)?.quota_bytes || Infinity);
  quotaBytes = Number.isFinite(Math.min(...quotas)) ? Math.min(...quotas) : 0;
  for (const { measure, plot, quota } of charts) {
    /** @type {(number | null)[][]} */
    const series = names.map((name) =>
      times.map((atMs) => samples.get(name)?.get(atMs)?.[measure.field] ?? null),
    );
    if (measure.field === "db_bytes") {
      // A distant quota would flatten the lines, so it is drawn only once a quarter is used.
      const isNear = series.some((sizes) => sizes.some((size) => size !== null && size > quotaBytes / 4));
      series.push(times.map(() => (isNear && quotaBytes ? quotaBytes : null)));
      fill(quota, quotaBytes > 0 && `quota ${bytes(quotaBytes)}`);
    }
    plot?.setData([times, ...series]);
  }
}

/**
 * @param {(typeof charts)[number]} chart
 * @returns {uPlot.Options}
 */
function options({ measure, area, values }) {
  const style = getComputedStyle(area);
  /** @param {string} name */
  const colour = (name) => {
    // A canvas cannot resolve CSS variables.
    area.style.color = `var(${name})`;
    return style.color;
  };
  const axis = {
    stroke: colour("--muted"),
    font: `11px ${style.fontFamily}`,
    ticks: { show: false },
    gap: 4,
  };
  /** @type {uPlot.Series[]} */
  const series = names.map((_, index) => ({
    stroke: colour(colourOf(index)),
    width: 1.5,
    points: { show: false, size: 4, width: 0, fill: colour(colourOf(index)), filter: isolatedPoints },
  }));
  if (measure.field === "db_bytes")
    series.push({ stroke: colour("--bad"), dash: [4, 4], points: { show: false } });
  /** @param {uPlot} plot */
  const show = (plot) => showValues(plot, measure, values);
  return {
    width: area.clientWidth,
    height: HEIGHT,
    ms: 1,
    tzDate: (ms) => uPlot.tzDate(new Date(ms), "Etc/UTC"),
    padding: [8, 14, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, points: { size: 7 } },
    scales: { y: { range: (_plot, _least, most) => [0, Math.max((most ?? 0) * 1.1, measure.leastTop)] } },
    axes: [
      {
        ...axis,
        size: 22,
        space: 60,
        grid: { show: false },
        values: (_plot, ticks, _axis, _space, step) => ticks.map((ms) => tick(ms, step)),
      },
      {
        ...axis,
        ...(measure.steps && { incrs: measure.steps }),
        size: 54,
        space: 24,
        grid: { stroke: colour("--line"), width: 1 },
        values: (_plot, ticks) => ticks.map(measure.format),
      },
    ],
    series: [{}, ...series],
    hooks: { setCursor: [show], setData: [show] },
  };
}

/**
 * The samples without neighbours, which no line would show.
 * @param {uPlot} plot
 * @param {number} seriesIndex
 */
function isolatedPoints(plot, seriesIndex) {
  const values = [...(plot.data[seriesIndex] ?? [])];
  /** @param {number} index */
  const has = (index) => typeof values[index] === "number";
  return [...values.keys()].filter((index) => has(index) && !has(index - 1) && !has(index + 1));
}

/**
 * Lists the values under the cursor, or else the latest ones.
 * @param {uPlot} plot
 * @param {Measure} measure
 * @param {HTMLElement} into
 */
function showValues(plot, measure, into) {
  const selected = plot.cursor.idx ?? null;
  const last = plot.data[0].length - 1;
  const values = names.map((name, index) => {
    const series = plot.data[index + 1] ?? [];
    // A host may not have taken the latest sample yet.
    const value = selected === null ? (series[last] ?? series[last - 1]) : series[selected];
    const text = typeof value === "number" ? measure.format(value) : "–";
    return element("span", "", swatch(index), element("span", "unseen", `${name} `), text);
  });
  const atMs = selected === null ? undefined : plot.data[0][selected];
  fill(into, ...values, atMs !== undefined && element("time", "muted", dateTime(atMs).slice(11)));
}

/**
 * @param {uPlot} plot
 * @param {KeyboardEvent} event
 */
function moveCursor(plot, event) {
  const last = plot.data[0].length - 1;
  const now = plot.cursor.idx ?? last + 1;
  /** @type {Record<string, number | undefined>} */
  const targets = {
    ArrowLeft: now - 1,
    ArrowRight: now + 1,
    PageUp: now - 30,
    PageDown: now + 30,
    Home: 0,
    End: last,
  };
  const target = targets[event.key];
  if (target === undefined) return;
  event.preventDefault();
  plot.setCursor({ left: plot.valToPos(plot.data[0][Math.max(0, Math.min(target, last))], "x"), top: 10 });
}
