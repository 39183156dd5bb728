// The figures of the cache with their history, for all databases or for one, and the table of databases.

import { ask } from "./api.js";
import { lineChart, pointedAt } from "./chart.js";
import { byId, el, show, table } from "./dom.js";
import { bytes, compact, count, micros, percent, rate } from "./format.js";

/** @typedef {import("./types.js").Figures} Figures */
/** @typedef {import("./types.js").Cache} Cache */

const HISTORY_S = 3600;
/** The last intervals are fetched again, in case a node recorded them late. */
const OVERLAP_S = 20;
const PADDING = 28;

const perSecond = { axis: (/** @type {number} */ value) => `${compact(value)}/s`, exact: (/** @type {number} */ value) => `${rate(value)}/s` };

/**
 * @param {string} title
 * @param {"read_latency" | "write_latency"} which
 * @returns {import("./types.js").Chart}
 */
function latency(title, which) {
  return {
    title,
    value: (now) => micros(now[which]?.p99_us ?? null),
    more: (now) => (now[which] ? `p99; the median is ${micros(now[which].p50_us)}` : "no requests"),
    lines: [{ name: "p99", of: (at) => at[which]?.p99_us ?? null }, { name: "median", of: (at) => at[which]?.p50_us ?? null }],
    axis: micros,
    exact: micros,
  };
}

/** @type {import("./types.js").Chart[]} */
const CHARTS = [
  {
    title: "Hit ratio",
    value: (now) => percent(now.hit_ratio),
    more: (now) => `${rate(now.hits_per_sec)} hits/s, ${rate(now.misses_per_sec)} misses/s`,
    lines: [{ name: "hit ratio", of: (at) => at.hit_ratio }],
    top: 1,
    axis: (value) => `${value * 100} %`,
    exact: percent,
  },
  {
    title: "Evictions and expirations",
    value: (now) => `${rate(now.evictions_per_sec + now.expirations_per_sec)}/s`,
    more: (now) => `${rate(now.evictions_per_sec)} evicted, ${rate(now.expirations_per_sec)} expired`,
    lines: [{ name: "evicted", of: (at) => at.evictions_per_sec }, { name: "expired", of: (at) => at.expirations_per_sec }],
    ...perSecond,
  },
  {
    title: "Keys",
    value: (now) => count(now.keys),
    more: (now) => `${count(now.expiring_keys)} with a TTL, ${bytes(now.data_bytes)}`,
    lines: [{ name: "keys", of: (at) => at.keys }, { name: "with a TTL", of: (at) => at.expiring_keys }],
    axis: compact,
    exact: count,
  },
  {
    title: "Memory, all replicas",
    value: (now) => bytes(now.memory_bytes),
    more: (now) => (now.memory_limit_bytes ? `${percent(now.memory_bytes / now.memory_limit_bytes)} of ${bytes(now.memory_limit_bytes)}` : "no limit of its own"),
    lines: [{ name: "used", of: (at) => at.memory_bytes }, { name: "limit", of: (at) => at.memory_limit_bytes, style: "limit" }],
    base: 1024,
    axis: bytes,
    exact: bytes,
  },
  {
    title: "Requests",
    value: (now) => `${rate(now.reads_per_sec + now.writes_per_sec)}/s`,
    more: (now) => `${rate(now.reads_per_sec)} reads, ${rate(now.writes_per_sec)} writes`,
    lines: [{ name: "reads", of: (at) => at.reads_per_sec }, { name: "writes", of: (at) => at.writes_per_sec }],
    ...perSecond,
  },
  {
    title: "Error replies",
    value: (now) => `${rate(now.errors_per_sec)}/s`,
    more: (now) => (now.errors_per_sec > 0 ? "INFO errorstats lists the kinds" : "no errors"),
    lines: [{ name: "errors", of: (at) => at.errors_per_sec, style: "errors" }],
    ...perSecond,
  },
  latency("Read latency", "read_latency"),
  latency("Write latency", "write_latency"),
];

/** @type {{ cache: Cache, database: number | null, history: Figures[] } | null} */
let known = null;
/** @type {number | null} */
let pointed = null;

/**
 * Fetches the current figures, and the part of the history that is not known yet.
 * @param {number | null} database
 */
export async function loadFigures(database) {
  const kept = known?.database === database ? known.history : [];
  const since = Math.max(0, (kept.at(-1)?.at ?? 0) - OVERLAP_S);
  /** @type {Cache} */
  const cache = await ask(`/v1/cache?since=${since}${database === null ? "" : `&database=${database}`}`);
  const earlier = kept.filter((point) => point.at < since && point.at > cache.total.at - HISTORY_S);
  known = { cache, database, history: [...earlier, ...cache.history] };
  return cache;
}

export function showFigures() {
  if (!known) return;
  const { cache, database, history } = known;
  const unused = /** @type {any} */ (Object.fromEntries(Object.entries(cache.total).map(([name, value]) => [name, /ratio|latency|limit/.test(name) || value === null ? null : 0])));
  const now = database === null ? cache.total : (cache.databases.find((it) => it.database === database)?.figures ?? unused);
  const to = cache.total.at;
  // Until the nodes have an hour of history, the charts show what there is.
  const span = Number(/** @type {HTMLSelectElement} */ (byId("span")).value);
  const from = Math.min(to - 120, Math.max(to - span, history[0]?.at ?? to));
  const points = history.filter((point) => point.at >= from);
  const target = byId("figures");
  const width = Math.floor(parseFloat(getComputedStyle(target).gridTemplateColumns) || 300) - PADDING;
  const frame = { from, to, width, pointed: pointed === null ? null : from + pointed * (to - from) };
  const figure = (/** @type {import("./types.js").Chart} */ chart) =>
    el("div", { class: "figure", "data-key": chart.title }, el("h2", {}, chart.title), el("p", { class: "now" }, el("span", { class: "value" }, chart.value(now)), " ", el("span", { class: "quiet" }, chart.more(now))), ...lineChart(chart, points, frame));
  show(target, ...CHARTS.map(figure));
  show(byId("missing"), ...cache.missing.map((line) => el("p", { class: "note" }, `The figures lack ${line}. Keys are extrapolated.`)));
  showDatabases(cache);
}

/** @param {Cache} cache */
function showDatabases({ databases }) {
  const rows = databases.map(({ database, figures }) => [
    el("button", { type: "button", class: "plain", "data-database": database }, `db ${database}`),
    percent(figures.hit_ratio),
    count(figures.keys),
    bytes(figures.memory_bytes) + (figures.memory_limit_bytes ? ` of ${bytes(figures.memory_limit_bytes)}` : ""),
    rate(figures.evictions_per_sec),
    rate(figures.expirations_per_sec),
    rate(figures.errors_per_sec),
    micros(figures.read_latency?.p99_us ?? null),
    micros(figures.write_latency?.p99_us ?? null),
  ]);
  const extra = ["Evicted/s", "Expired/s", "Errors/s", "Read p99", "Write p99"].map((name) => [name, "number extra"]);
  show(byId("databases"), table([["Database", ""], ["Hit ratio", "number"], ["Keys", "number"], ["Memory", "number"], ...extra], rows, "No database is in use."));
}

for (const kind of ["pointermove", "pointerleave"]) {
  byId("figures").addEventListener(kind, (event) => {
    pointed = pointedAt(/** @type {MouseEvent} */ (event));
    showFigures();
  });
}
byId("span").addEventListener("change", showFigures);
addEventListener("resize", showFigures);
