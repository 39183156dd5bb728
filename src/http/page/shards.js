// The busiest shards, and the details of one shard.

import { byId, el, show } from "./dom.js";
import { address, bytes, count, rate } from "./format.js";

/** @typedef {import("./types.js").Dashboard} Dashboard */

/** The number of samples over which log growth is measured. */
const SPAN = 4;
const SHOWN_MAX = 8;

/** @type {{ at: number, applied: number[] }[]} */
let readings = [];

/**
 * Log entries per second for each shard.
 * @param {Dashboard} view
 * @param {number} now
 */
function rates({ shards }, now) {
  if (now !== readings.at(-1)?.at) {
    readings = [...readings.slice(1 - SPAN), { at: now, applied: shards.map((shard) => shard.applied) }];
  }
  const first = readings[0];
  const passed = Math.max(1, now - first.at) / 1000;
  // A shard without a known leader reports an applied index of 0.
  return shards.map((shard, at) => (first.applied[at] ? Math.max(0, shard.applied - first.applied[at]) / passed : 0));
}

/**
 * @param {Dashboard} view
 * @param {number} now
 * @param {number} chosen
 */
export function showShards(view, now, chosen) {
  const growth = rates(view, now);
  showBusiest(view, growth);
  showOne(view, growth, chosen);
}

/**
 * The numbers of the shards of each Raft group.
 * @param {Dashboard["shards"]} shards
 */
function groupsOf(shards) {
  /** @type {Map<number, number[]>} */
  const groups = new Map();
  shards.forEach((shard, at) => {
    const members = groups.get(shard.group) ?? [];
    members.push(at);
    groups.set(shard.group, members);
  });
  return [...groups.values()];
}

/**
 * How many other shards are in a shard's group.
 * @param {Dashboard["shards"]} shards
 * @param {number} at
 */
export function othersInGroup(shards, at) {
  return (groupsOf(shards).find((members) => members.includes(at))?.length ?? 1) - 1;
}

/**
 * @param {Dashboard} view
 * @param {number[]} growth
 */
function showBusiest({ cluster, shards }, growth) {
  const busy = groupsOf(shards).map((members) => ({ rate: growth[members[0]], at: members[0], members })).filter(({ rate }) => rate > 0);
  busy.sort((a, b) => b.rate - a.rate || a.at - b.at);
  const row = (/** @type {{ rate: number, at: number, members: number[] }} */ { rate: growth, at, members }) => {
    const leader = shards[at].leader;
    return el(
      "tr",
      { "data-key": String(at) },
      el("th", { scope: "row" }, el("button", { type: "button", class: "plain", "data-shard": at, "aria-label": `Shard ${at}` }, at), members.length > 1 && ` and ${count(members.length - 1)} more`),
      el("td", {}, leader === null ? "none" : address(cluster.nodes[leader])),
      el("td", { class: "number" }, bytes(members.reduce((sum, shard) => sum + shards[shard].bytes, 0))),
      el("td", { class: "number" }, rate(growth)),
    );
  };
  const head = el("tr", {}, el("th", { scope: "col" }, "Shards"), el("th", { scope: "col" }, "Leader"), el("th", { scope: "col", class: "number" }, "Size"), el("th", { scope: "col", class: "number" }, "Writes/s"));
  const table = el("table", {}, el("thead", {}, head), el("tbody", {}, ...busy.slice(0, SHOWN_MAX).map(row)));
  show(byId("busy-shards"), busy.length > 0 ? table : el("p", { class: "empty" }, "No recent writes."));
}

/**
 * @param {Dashboard} view
 * @param {number[]} growth
 * @param {number} chosen
 */
function showOne({ cluster, shards, user }, growth, chosen) {
  const shard = shards[chosen];
  if (!shard) {
    return show(byId("one-shard"), el("p", { class: "empty" }, `Shard numbers range from 0 to ${count(shards.length - 1)}.`));
  }
  const mayAct = user.why_not_operate === null;
  const copies = shard.copies.map((at) => {
    const node = cluster.nodes[at];
    const isLeader = at === shard.leader;
    const isReady = !shard.unready?.includes(at);
    const does = isLeader ? "leader" : isReady ? "follower" : "replica not ready";
    const button = el(
      "button",
      { type: "button", class: "plain", "data-act": "transfer", "data-node": node.id, "data-of-shard": chosen, "aria-label": `Make leader: ${address(node)}, shard ${chosen}`, "aria-disabled": !mayAct && "true", "aria-describedby": !mayAct && "only-looks" },
      "Make leader",
    );
    return el("tr", { "data-key": node.id }, el("th", { scope: "row" }, address(node)), el("td", {}, does), el("td", { class: "number" }, !isLeader && isReady && button));
  });
  const others = othersInGroup(shards, chosen);
  const writes = `${rate(growth[chosen])} writes/s${others > 0 ? ` in its group of ${count(others + 1)} shards` : ""}`;
  const facts = [`slots ${shard.slots.join("-")}`, bytes(shard.bytes), writes, shard.moving && "moving"].filter(Boolean);
  show(
    byId("one-shard"),
    el("table", {}, el("caption", {}, `Shard ${chosen}: ${facts.join(", ")}`), el("tbody", {}, ...copies)),
  );
}
