// The node table. Each row has a band of all shards, in the order of their slots, that marks the node's leaders and replicas.

import { bar, byId, el, show, svg } from "./dom.js";
import { address, bytes, count, micros, seconds, short } from "./format.js";

/** @typedef {import("./types.js").Dashboard} Dashboard */
/** @typedef {import("./types.js").NodeView} NodeView */
/** @typedef {import("./types.js").ShardBrief} ShardBrief */
/** @typedef {{ id: string, name: string, value?: (node: NodeView) => number | string, isLeft?: boolean }} Column */

/** @type {Column[]} */
const COLUMNS = [
  { id: "node", name: "Node", value: (node) => place(node), isLeft: true },
  { id: "band", name: "Shards" },
  { id: "leads", name: "Leaders", value: (node) => node.leads },
  { id: "ops", name: "Ops/s", value: (node) => node.ops_per_sec },
  { id: "p99", name: "p99", value: (node) => node.p99_us ?? 0 },
  { id: "memory", name: "Memory", value: (node) => node.memory_bytes },
  { id: "clients", name: "Clients", value: (node) => node.clients },
];

/** With more nodes than this, rows are compact. */
const MANY = 12;

/** The shard under the pointer. */
let hovered = /** @type {number | null} */ (null);

let sorted = { by: "node", isDown: false };

/** @param {string} by */
export function sortBy(by) {
  sorted = { by, isDown: sorted.by === by ? !sorted.isDown : by !== "node" };
}

/**
 * Natural sort key: 10.0.0.9 comes before 10.0.0.10.
 * @param {NodeView} node
 */
function place(node) {
  return address(node).replace(/\d+/g, (digits) => digits.padStart(5, "0"));
}

/**
 * The shard numbers in the order of the bands. All shards are drawn equally wide, so that one with a single slot stays visible.
 * @param {Dashboard} view
 */
export function bandOrder({ shards }) {
  const first = (/** @type {number} */ shard) => shards[shard].slots[0];
  return [...shards.keys()].sort((a, b) => first(a) - first(b));
}

/**
 * @param {Dashboard} view
 * @param {number | null} marked the shard that is marked in all bands
 */
export function showNodes(view, marked) {
  const { cluster, user } = view;
  const told = bandText(view, hovered ?? marked);
  const numbers = bandOrder(view);
  const shards = numbers.map((number) => view.shards[number]);
  const picked = marked !== null && marked < shards.length ? numbers.indexOf(marked) : null;
  const column = COLUMNS.find((column) => column.id === sorted.by);
  const order = cluster.nodes.map((node, at) => ({ node, at, value: column?.value?.(node) ?? "", place: place(node) }));
  order.sort((a, b) => {
    // When sorting by node, those that are not up come first.
    const needy = Number(b.node.state !== "up") - Number(a.node.state !== "up");
    if (sorted.by === "node" && needy !== 0) return needy;
    const first = a.value < b.value ? -1 : a.value > b.value ? 1 : 0;
    return (sorted.isDown ? -first : first) || (a.place < b.place ? -1 : 1);
  });
  const most = Math.max(1, ...cluster.nodes.map((node) => node.ops_per_sec));
  const mayAct = user.why_not_operate === null;
  const rows = order.map(({ node, at }) =>
    el(
      "tr",
      { "data-key": node.id, class: node.state, role: "row" },
      el("th", { scope: "row", role: "rowheader", class: "node" }, state(node), el("span", { class: "address" }, address(node)), " ", el("span", { class: "id" }, short(node.id)), node.zone && el("span", { class: "zone" }, node.zone)),
      el("td", { role: "cell", class: "band" }, band(shards, at, picked)),
      cell("leads", "leaders", count(node.leads)),
      cell("ops", "ops/s", bar(node.ops_per_sec / most), el("span", {}, count(node.ops_per_sec))),
      cell("p99", "p99", micros(node.p99_us)),
      cell("memory", "", bytes(node.memory_bytes)),
      cell("clients", "clients", count(node.clients)),
      el("td", { role: "cell", class: "act" }, action(node, mayAct)),
    ),
  );
  const leaderless = shards.some((shard) => shard.leader === null) && nobody(shards, picked);
  show(
    byId("node-table"),
    el(
      "table",
      { role: "table", class: `nodes by-${sorted.by} ${cluster.nodes.length > MANY ? "dense" : ""}`, "aria-labelledby": "nodes" },
      el("thead", { role: "rowgroup" }, el("tr", { role: "row" }, ...COLUMNS.map((column) => heading(column, told)), el("th", { role: "columnheader", class: "act" }, el("span", { class: "unseen" }, "Actions")))),
      el("tbody", { role: "rowgroup" }, leaderless, ...rows),
    ),
  );
  showLegend(shards);
}

/**
 * The caption above the bands.
 * @param {Dashboard} view
 * @param {number | null} shard
 */
function bandText({ cluster, shards }, shard) {
  if (shard === null || !shards[shard]) return `Shards 0 to ${shards.length - 1}`;
  const { leader, slots } = shards[shard];
  return `Shard ${shard}, slots ${slots.join("-")}, ${leader === null ? "no leader" : `leader ${address(cluster.nodes[leader])}`}`;
}

/**
 * Updates the caption for the shard under the pointer immediately.
 * @param {Dashboard} view
 * @param {number | null} shard
 * @param {number | null} picked
 */
export function hover(view, shard, picked) {
  if (shard === hovered) return;
  hovered = shard;
  byId("band-text").textContent = bandText(view, shard ?? picked);
}

/**
 * @param {Column} column
 * @param {string} told the caption above the bands
 */
function heading(column, told) {
  if (!column.value) {
    return el("th", { role: "columnheader", scope: "col", class: column.id }, el("span", { id: "band-text" }, told));
  }
  const isSorted = column.id === sorted.by;
  return el(
    "th",
    { role: "columnheader", scope: "col", class: column.id, "aria-sort": isSorted && (sorted.isDown ? "descending" : "ascending") },
    el("button", { type: "button", "data-sort": column.id }, column.name, el("span", { class: "arrow", "aria-hidden": "true" }, isSorted && (sorted.isDown ? "↓" : "↑"))),
  );
}

/**
 * @param {string} kind
 * @param {string} name labels the value when the headings are not next to it
 * @param {(string | Node)[]} content
 */
function cell(kind, name, ...content) {
  return el("td", { role: "cell", class: kind, "data-name": name }, ...content);
}

/** @param {NodeView} node */
function state(node) {
  const since = node.state === "down" && node.silent_ms !== null ? ` ${seconds(node.silent_ms / 1000)}` : "";
  return el("span", { class: `state ${node.state}` }, el("span", { class: node.state === "up" && "unseen" }, node.state, since));
}

/**
 * @param {NodeView} node
 * @param {boolean} mayAct
 */
function action(node, mayAct) {
  const isLeaving = node.state === "draining" || node.state === "drained";
  const [act, name] = isLeaving ? ["undrain", "Undrain"] : ["drain", "Drain"];
  return el("button", { type: "button", class: "plain", "data-act": act, "data-node": node.id, "aria-label": `${name} ${address(node)}`, "aria-disabled": !mayAct && "true", "aria-describedby": !mayAct && "only-looks" }, name);
}

/**
 * @param {ShardBrief[]} shards
 * @param {(shard: ShardBrief) => boolean | undefined} fits
 */
function stretches(shards, fits) {
  let path = "";
  let from = -1;
  for (let at = 0; at <= shards.length; at += 1) {
    const isIn = at < shards.length && fits(shards[at]);
    if (isIn && from < 0) from = at;
    if (!isIn && from >= 0) {
      path += `M${from} 0H${at}V1H${from}z`;
      from = -1;
    }
  }
  return path;
}

/**
 * @param {ShardBrief[]} shards
 * @param {number | null} picked
 * @param {Element[]} layers
 */
function frame(shards, picked, ...layers) {
  const mark = picked !== null && picked < shards.length;
  return svg(
    "svg",
    { "data-band": true, viewBox: `0 0 ${Math.max(1, shards.length)} 1`, preserveAspectRatio: "none", "aria-hidden": "true" },
    ...layers,
    mark && svg("path", { class: "picked", d: `M${picked} 0V1M${picked + 1} 0V1` }),
  );
}

/**
 * @param {ShardBrief[]} shards
 * @param {number} node its index in the node list
 * @param {number | null} picked
 */
function band(shards, node, picked) {
  return frame(
    shards,
    picked,
    svg("path", { class: "holds", d: stretches(shards, (shard) => shard.copies.includes(node)) }),
    svg("path", { class: "unready", d: stretches(shards, (shard) => shard.unready?.includes(node)) }),
    svg("path", { class: "leads", d: stretches(shards, (shard) => shard.leader === node) }),
  );
}

/**
 * @param {ShardBrief[]} shards
 * @param {number | null} picked
 */
function nobody(shards, picked) {
  const lost = svg("path", { class: "lost", d: stretches(shards, (shard) => shard.leader === null) });
  const number = shards.filter((shard) => shard.leader === null).length;
  return el(
    "tr",
    { "data-key": "nobody", role: "row", class: "nobody" },
    el("th", { scope: "row", role: "rowheader", class: "node" }, "no leader"),
    el("td", { role: "cell", class: "band" }, frame(shards, picked, lost)),
    cell("leads", "shards", count(number)),
    el("td", { role: "cell", colspan: 5, class: "rest" }),
  );
}

/** @param {ShardBrief[]} shards */
function showLegend(shards) {
  const hasUnready = shards.some((shard) => shard.unready?.length);
  /** @param {string} kind @param {string} name */
  const part = (kind, name) => el("span", {}, svg("svg", { viewBox: "0 0 1 1", "aria-hidden": "true" }, svg("path", { class: kind, d: "M0 0H1V1H0z" })), name);
  show(byId("legend"), part("leads", "leader"), part("holds", "follower"), hasUnready && part("unready", "replica not ready"));
}
