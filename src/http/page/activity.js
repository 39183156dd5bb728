// Client activity: hot keys and slow commands. All of this text is untrusted.

import { bar, byId, el, nothing, show, table } from "./dom.js";
import { address, micros, percent, rate, seconds, short } from "./format.js";

/** @typedef {import("./types.js").Dashboard} Dashboard */

const KEYS_MAX = 10;
const SLOW_MAX = 10;

/**
 * The name of a key, which opens it in the key browser if the exact name is known.
 * @param {{ key: string, base64: string | null, database: number }} named
 */
export function keyLink({ key, base64, database }, withDatabase = true) {
  const name = el("code", { title: key }, key === "" ? '""' : key);
  const link = base64 === null ? name : el("a", { href: "#keys", "data-name": base64, "data-in": database }, name);
  return el("span", {}, link, withDatabase && database > 0 && el("span", { class: "quiet" }, ` db ${database}`));
}

/**
 * @param {Dashboard} view
 * @param {number | null} database
 */
export function showKeys({ busy_keys: keys, user }, database) {
  const target = byId("busy-keys");
  if (user.why_no_keys) return show(target, nothing(user.why_no_keys));
  const shown = keys.filter((busy) => database === null || busy.database === database).slice(0, KEYS_MAX);
  const rows = shown.map((busy) => [keyLink(busy), el("span", {}, bar(busy.share), el("span", {}, percent(busy.share))), rate(busy.per_sec), rate(busy.writes_per_sec)]);
  show(target, table([["Key", "long"], ["Share", "number share"], ["Ops/s", "number"], ["Writes/s", "number"]], rows, "No hot keys."));
}

/**
 * @param {Dashboard} view
 * @param {number} now Unix time in milliseconds
 */
export function showSlow({ slow_commands: slow, user, cluster }, now) {
  const target = byId("slow-commands");
  if (user.why_no_slow_commands) return show(target, nothing(user.why_no_slow_commands));
  if (slow.length === 0) return show(target, nothing("No slow commands."));
  const rows = slow.slice(0, SLOW_MAX).map((command) => {
    const node = cluster.nodes.find((node) => node.id === command.node);
    const by = command.client_name ? `${command.client_name} (${command.client})` : command.client;
    const where = `${by} at ${node ? address(node) : short(command.node)}`;
    return el(
      "tr",
      {},
      el("td", { class: "number" }, seconds(Math.max(0, now / 1000 - command.at))),
      el("td", { class: "number" }, micros(command.duration_us)),
      el("td", { class: "long" }, el("code", { title: `${command.command}\n${where}` }, command.command), el("span", { class: "quiet by" }, where)),
    );
  });
  const head = el("tr", {}, el("th", { scope: "col", class: "number" }, "Age"), el("th", { scope: "col", class: "number" }, "Duration"), el("th", { scope: "col" }, "Command"));
  show(target, el("table", {}, el("thead", {}, head), el("tbody", {}, ...rows)));
}
