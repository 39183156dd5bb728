// Renders the preview of a value of each type. All of this text is untrusted.

import { el, nothing, table } from "./dom.js";
import { count, nameOf, textOf } from "./format.js";

/** @type {Record<string, string[]>} */
const COLUMNS = {
  list: ["Index", "Element"],
  set: ["Member"],
  vectorset: ["Element"],
  hash: ["Field", "Value"],
  zset: ["Member", "Score"],
  stream: ["ID", "Fields"],
  array: ["Index", "Value"],
  "MBbloom--": ["Property", "Value"],
};
const INDENT_MAX = 20;

/**
 * Indents JSON text, which may be cut off. Parsing it would round large numbers.
 * @param {string} text
 */
function indented(text) {
  let depth = 0;
  const line = () => `\n${"  ".repeat(Math.min(Math.max(depth, 0), INDENT_MAX))}`;
  return text.replace(/"(?:[^"\\]|\\.)*"?|\{\}|\[\]|[{}[\],:]/g, (token) => {
    if (token === "{" || token === "[") depth += 1;
    if (token === "}" || token === "]") depth -= 1;
    if ("{[,".includes(token)) return token + line();
    if ("}]".includes(token)) return line() + token;
    return token === ":" ? ": " : token;
  });
}

/**
 * @param {any} element a string, a number, binary data or a list of those
 * @returns {string}
 */
function cell(element) {
  if (Array.isArray(element)) return element.map((part, at) => cell(part) + (at % 2 ? "\n" : ": ")).join("");
  return element === null || typeof element === "number" ? String(element ?? "none") : nameOf(element);
}

/** @param {import("./types.js").KeyView} key */
export function valueOf({ kind, value, length }) {
  if (value === null) return [nothing("The value is too large for a preview.")];
  const columns = COLUMNS[kind];
  if (!columns) {
    const text = kind === "string" ? textOf(value) : indented(value);
    return [el("pre", { tabindex: 0 }, text), (length ?? 0) > 65_536 && el("p", { class: "quiet" }, "The first 64 KiB are shown.")];
  }
  /** @type {any[][]} */
  const rows = value.map((/** @type {any} */ it, /** @type {number} */ at) => (kind === "list" ? [at, it] : columns.length === 1 ? [it] : it));
  const cells = rows.map((row) => row.map((it) => el("code", {}, cell(it))));
  const isPart = kind !== "MBbloom--" && rows.length < (length ?? 0);
  return [table(columns.map((name) => [name, "wraps"]), cells, "No elements."), isPart && el("p", { class: "quiet" }, `${rows.length} of ${count(length ?? 0)} elements are shown.`)];
}
