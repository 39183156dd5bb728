// What the cache contains: memory and hit ratio by key prefix, the biggest keys, and the search indexes.

import { keyLink } from "./activity.js";
import { ask, Refused } from "./api.js";
import { bar, byId, el, nothing, show, table } from "./dom.js";
import { bytes, count, percent, rate } from "./format.js";

const BIGGEST_MAX = 12;
/** A hit ratio from fewer samples says too little. */
const LOOKUPS_MIN = 10;

/**
 * Fetches and shows both tables, or why they are not available.
 * @param {number | null} database
 * @param {() => boolean} isWanted whether the response still applies
 */
export async function showContents(database, isWanted) {
  /** @type {import("./types.js").KeysReport} */
  let report;
  try {
    report = await ask(`/v1/cache/keys${database === null ? "" : `?database=${database}`}`);
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    if (isWanted()) for (const id of ["prefixes", "biggest"]) show(byId(id), nothing(error.message));
    return;
  }
  if (!isWanted()) return;
  const whole = Math.max(1, report.prefixes.reduce((all, it) => all + it.memory_bytes, 0));
  const prefixes = report.prefixes.map((it) => [
    el("span", {}, it.prefix ? el("code", { title: it.prefix }, it.prefix) : it.prefix === "" ? "no prefix" : "other prefixes", !!it.database && el("span", { class: "quiet" }, ` db ${it.database}`)),
    el("span", {}, bar(it.memory_bytes / whole), el("span", {}, bytes(it.memory_bytes))),
    count(it.keys),
    rate(it.reads_per_sec),
    percent(it.lookups_sampled >= LOOKUPS_MIN ? it.hit_ratio : null),
  ]);
  const biggest = report.biggest.slice(0, BIGGEST_MAX).map((it) => [keyLink(it), it.kind, bytes(it.memory_bytes)]);
  show(byId("prefixes"), table([["Prefix", "long"], ["Memory", "number share"], ["Keys", "number"], ["Reads/s", "number extra"], ["Hit ratio", "number"]], prefixes, "No keys."));
  show(byId("biggest"), table([["Key", "long"], ["Type", "number"], ["Memory", "number"]], biggest, "No keys."));
  show(byId("progress"), report.progress < 1 && `${Math.floor(report.progress * 100)} % of the keys scanned so far`);
}

/**
 * Fetches and shows the search indexes. The section is hidden if the user sees none.
 * @param {number | null} database
 * @param {() => boolean} isWanted whether the response still applies
 */
export async function showIndexes(database, isWanted) {
  /** @type {import("./types.js").IndexView[]} */
  let indexes = [];
  try {
    indexes = await ask(`/v1/cache/indexes${database === null ? "" : `?database=${database}`}`);
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
  }
  if (!isWanted()) return;
  const rows = indexes.map((it) => [
    el("span", {}, el("code", { title: it.fields.join(", ") }, it.name), !!it.database && el("span", { class: "quiet" }, ` db ${it.database}`)),
    `${it.key_type} ${it.prefixes.map((prefix) => `${prefix}*`).join(" ")}`,
    `${count(it.documents)}${it.failures ? ` (${count(it.failures)} invalid)` : ""}`,
    bytes(it.memory_bytes),
    `${Math.floor(it.progress * 100)} %`,
  ]);
  byId("indexes-section").hidden = rows.length === 0;
  show(byId("indexes"), table([["Index", "long"], ["Keys", "long extra"], ["Documents", "number"], ["Memory", "number"], ["Built", "number"]], rows, "No indexes."));
}
