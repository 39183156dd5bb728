// The health summary: problems, warnings and their remedies.

import { byId, el, show } from "./dom.js";
import { bytes, count, counted } from "./format.js";

/** @typedef {import("./types.js").ClusterView} ClusterView */

/**
 * @param {ClusterView} cluster
 * @returns {{ mood: string, text: string }}
 */
function headline(cluster) {
  const problems = cluster.problems.length;
  if (problems > 0) {
    return { mood: "bad", text: problems === 1 ? "1 problem" : `${problems} problems` };
  }
  if (cluster.warnings.length > 0) return { mood: "doubtful", text: "Healthy, with warnings" };
  return { mood: "well", text: "Healthy" };
}

/** @param {ClusterView} cluster */
function summary(cluster) {
  const { nodes, shards, replicas, moves } = cluster;
  const copies = Math.min(replicas, nodes.length);
  const parts = [`${counted(nodes.length, "node", "nodes")}, ${counted(shards, "shard", "shards")} with ${counted(copies, "replica", "replicas")} each.`];
  if (moves.copying + moves.waiting === 0) {
    parts.push("No replica moves in progress.");
  } else {
    const left = moves.bytes_left > 0 ? `, ${bytes(moves.bytes_left)} left` : "";
    parts.push(`${counted(moves.copying, "replica is", "replicas are")} catching up, ${moves.waiting} queued${left}.`);
  }
  if (cluster.layout_change) parts.push(cluster.layout_change);
  if (cluster.splitting) parts.push(`Shard ${cluster.splitting.shard} is splitting.`);
  return parts.join(" ");
}

/**
 * A hot or oversized shard, and its cause.
 * @param {import("./types.js").SkewedShard} skewed
 */
function skew({ shard, kind, amount, percent, cause, advice }) {
  const [size, verb, whole] = kind === "hot" ? [`${count(amount)} ops/s`, "gets", "requests"] : [bytes(amount), "holds", "data"];
  let text = `Shard ${shard} is ${kind} (${size}, ${percent} % of all)`;
  if (cause) {
    const named = cause.kind === "key" ? `key "${cause.name}"` : `hash tag {${cause.name}}`;
    text += `: ${cause.name === null ? `slot ${cause.slot}` : named} ${verb} ${cause.percent} % of its ${whole}`;
  }
  return el("li", { class: "doubtful" }, el("p", {}, `${text}.`), el("p", { class: "quiet" }, ...withCode(advice)));
}

/**
 * @param {string} mood
 * @param {string} text
 */
export function showHeadline(mood, text) {
  const shown = byId("headline");
  shown.className = `headline ${mood}`;
  if (shown.textContent !== text) shown.textContent = text;
  document.title = `${text} · ringfort`;
}

/** @param {ClusterView} cluster */
export function showVerdict(cluster) {
  const { mood, text } = headline(cluster);
  showHeadline(mood, text);
  /** @param {string} what @param {number} at */
  const problem = (what, at) =>
    el("li", { class: "bad" }, el("p", {}, sentence(what)), cluster.advice[at] && el("p", { class: "quiet" }, ...withCode(cluster.advice[at])));
  /** @param {string} what */
  const warning = (what) => el("li", { class: "doubtful" }, el("p", {}, sentence(what)));
  const items = [...cluster.problems.map(problem), ...cluster.warnings.map(warning), ...(cluster.skewed_shards ?? []).map(skew)];
  show(
    byId("verdict"),
    el("p", { class: "summary" }, summary(cluster)),
    items.length > 0 && el("ul", { class: "problems" }, ...items),
  );
}

/** @param {string} text */
function sentence(text) {
  const end = /[.!?]$/.test(text) ? "" : ".";
  return text.charAt(0).toUpperCase() + text.slice(1) + end;
}

/**
 * Renders text between backticks as code.
 * @param {string} text
 */
function withCode(text) {
  return text.split("`").map((part, at) => (at % 2 === 1 ? el("code", {}, part) : part));
}
