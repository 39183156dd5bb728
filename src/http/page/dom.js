// Creates and updates DOM elements. Untrusted text is only ever inserted as text nodes, with
// its control characters escaped.

import { visible } from "./format.js";

const SVG = "http://www.w3.org/2000/svg";

/** @typedef {string | number | null | undefined | false | Node} Child */
/** @typedef {Record<string, string | number | boolean | null | undefined>} Attributes */

/**
 * @template {Element} E
 * @param {E} element
 * @param {Attributes} attributes
 * @param {Child[]} children
 * @returns {E}
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== null && value !== undefined && value !== false) {
      element.setAttribute(name, value === true ? "" : visible(String(value)));
    }
  }
  for (const child of children) {
    if (child !== null && child !== undefined && child !== false) {
      element.append(child instanceof Node ? child : visible(String(child)));
    }
  }
  return element;
}

/**
 * @param {string} tag
 * @param {Attributes} [attributes]
 * @param {Child[]} children
 */
export function el(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/**
 * @param {string} tag
 * @param {Attributes} [attributes]
 * @param {Child[]} children
 */
export function svg(tag, attributes = {}, ...children) {
  return fill(document.createElementNS(SVG, tag), attributes, children);
}

/** @param {string} text */
export function nothing(text) {
  return el("p", { class: "empty" }, text);
}

/**
 * @param {string[][]} columns the heading and the class of each
 * @param {Child[][]} rows
 * @param {string} none what to say if there are no rows
 */
export function table(columns, rows, none) {
  if (rows.length === 0) return nothing(none);
  const head = el("tr", {}, ...columns.map(([name, kind]) => el("th", { scope: "col", class: kind }, name)));
  const row = (/** @type {Child[]} */ cells) => el("tr", {}, ...cells.map((cell, at) => el("td", { class: columns[at][1] }, cell)));
  return el("table", {}, el("thead", {}, head), el("tbody", {}, ...rows.map(row)));
}

/**
 * A bar that shows a fraction.
 * @param {number} part
 */
export function bar(part) {
  const line = svg("rect", { width: (part * 100).toFixed(1), height: 1 });
  return svg("svg", { class: "bar", viewBox: "0 0 100 1", preserveAspectRatio: "none", "aria-hidden": "true" }, line);
}

/**
 * @param {string} id
 * @returns {HTMLElement}
 */
export function byId(id) {
  const found = document.getElementById(id);
  if (!found) throw new Error(`the page has no ${id}`);
  return found;
}

/**
 * Updates an element's children. Unchanged nodes are kept, with their focus and selection, because
 * the page is redrawn every two seconds.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function show(parent, ...children) {
  const focused = document.activeElement;
  const wanted = document.createDocumentFragment();
  fill(/** @type {any} */ (wanted), {}, children);
  updateChildren(parent, wanted);
  // Moving an element drops its focus.
  if (focused instanceof HTMLElement && focused !== document.activeElement && parent.contains(focused)) {
    focused.focus({ preventScroll: true });
  }
}

/** @param {Node | null} node */
function keyOf(node) {
  return node instanceof Element ? node.getAttribute("data-key") : null;
}

/**
 * @param {Node} parent
 * @param {Node} wanted
 */
function updateChildren(parent, wanted) {
  /** @type {Map<string, Node>} */
  const keyed = new Map();
  for (const child of parent.childNodes) {
    const key = keyOf(child);
    if (key !== null) keyed.set(key, child);
  }
  let at = parent.firstChild;
  for (const next of [...wanted.childNodes]) {
    const key = keyOf(next);
    const known = key === null ? at : keyed.get(key);
    if (!known || !isAlike(known, next)) {
      parent.insertBefore(next, at);
      continue;
    }
    if (known === at) {
      at = at.nextSibling;
    } else {
      parent.insertBefore(known, at);
    }
    update(known, next);
  }
  while (at) {
    const gone = at;
    at = at.nextSibling;
    gone.remove();
  }
}

/**
 * @param {Node} known
 * @param {Node} next
 */
function isAlike(known, next) {
  return known.nodeName === next.nodeName && keyOf(known) === keyOf(next);
}

/**
 * @param {Node} known
 * @param {Node} next
 */
function update(known, next) {
  if (!(known instanceof Element) || !(next instanceof Element)) {
    if (known.nodeValue !== next.nodeValue) known.nodeValue = next.nodeValue;
    return;
  }
  for (const { name } of [...known.attributes]) {
    if (!next.hasAttribute(name)) known.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (known.getAttribute(name) !== value) known.setAttribute(name, value);
  }
  updateChildren(known, next);
}
