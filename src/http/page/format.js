// Formats values for display.

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

/** @param {number} value */
export function count(value) {
  return whole.format(value);
}

/**
 * `1 node`, `2 nodes`.
 * @param {number} value
 * @param {string} one
 * @param {string} many
 */
export function counted(value, one, many) {
  return `${count(value)} ${value === 1 ? one : many}`;
}

/**
 * Low rates are shown with one decimal.
 * @param {number} value
 */
export function rate(value) {
  return value < 9.95 ? String(Math.round(value * 10) / 10) : count(value);
}

/** @param {number} value */
export function bytes(value) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let unit = 0;
  while (value >= 1000 && unit < units.length - 1) {
    value /= 1024;
    unit += 1;
  }
  return `${value < 9.95 && unit > 0 ? value.toFixed(1) : count(value)} ${units[unit]}`;
}

/** @param {number | null} value */
export function micros(value) {
  if (value === null) return "–";
  if (value < 1000) return `${count(value)} µs`;
  if (value < 1_000_000) return `${rate(value / 1000)} ms`;
  return `${rate(value / 1_000_000)} s`;
}

/** @param {number} value */
export function seconds(value) {
  if (value < 120) return `${count(value)} s`;
  if (value < 7200) return `${count(value / 60)} min`;
  if (value < 172_800) return `${count(value / 3600)} h`;
  return `${count(value / 86_400)} days`;
}

/** @param {{ host: string, port: number }} node */
export function address(node) {
  return node.host.includes(":") ? `[${node.host}]:${node.port}` : `${node.host}:${node.port}`;
}

/** @param {string} id */
export function short(id) {
  return id.slice(0, 8);
}

const brief = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });

/**
 * `1.5K`, for an axis.
 * @param {number} value
 */
export function compact(value) {
  return brief.format(value);
}

/** @param {number | null} part */
export function percent(part) {
  return part === null ? "–" : `${(part * 100).toFixed(1)} %`;
}

/**
 * The local time of day.
 * @param {number} at Unix time in seconds
 */
export function clock(at, withSeconds = false) {
  return new Date(at * 1000).toTimeString().slice(0, withSeconds ? 8 : 5);
}

/**
 * Escapes the characters that are invisible or reorder the text around them. Line feeds and tabs stay.
 * @param {string} text
 */
export function visible(text) {
  return text.replace(/(?![\n\t])[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}\u206a-\u206f]/gu, (it) => (it === "\r" ? "\\r" : `\\u{${it.charCodeAt(0).toString(16)}}`));
}

/** @typedef {import("./types.js").Data} Data */

/** @param {Data} data */
export function bytesOf(data) {
  return typeof data === "string" ? new TextEncoder().encode(data) : Uint8Array.from(atob(data.base64), (it) => it.charCodeAt(0));
}

/** @param {Data} data */
export function base64Of(data) {
  return btoa(Array.from(bytesOf(data), (byte) => String.fromCharCode(byte)).join(""));
}

/**
 * Decodes UTF-8, and escapes other bytes as `\xff`.
 * @param {Data} data
 */
export function textOf(data) {
  if (typeof data === "string") return data;
  const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
  return atob(data.base64).replace(/[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[\x80-\xff]/g, (sequence) => {
    const codes = Uint8Array.from(sequence, (it) => it.charCodeAt(0));
    const text = decoder.decode(codes);
    return text.includes("\ufffd") ? Array.from(codes, (code) => `\\x${code.toString(16)}`).join("") : text;
  });
}

/**
 * A name on one line.
 * @param {Data} data
 */
export function nameOf(data) {
  return visible(textOf(data)).replaceAll("\n", "\\n").replaceAll("\t", "\\t");
}
