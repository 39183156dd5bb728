// A line chart over time, with labelled axes and a readout under the pointer.

import { el, svg } from "./dom.js";
import { clock } from "./format.js";

/** @typedef {import("./types.js").Figures} Figures */
/** @typedef {import("./types.js").Chart} Chart */

const HEIGHT = 116;
const [TOP, BOTTOM, LEFT, RIGHT] = [8, 20, 54, 6];
/** Points that are further apart than this are not joined. */
const GAP_S = 25;

/**
 * The top of an axis whose half is a round number too.
 * @param {number} most
 * @param {number} base 1000, or 1024 for bytes
 */
function ceiling(most, base) {
  const unit = base ** Math.max(0, Math.floor(Math.log(Math.max(most, 1)) / Math.log(base)));
  const steps = [1, 2, 4, 6, 8, 10, 20, 40, 60, 80, 100, 200, 400, 600, 800, base];
  return unit * (steps.find((step) => step * unit >= most) ?? base);
}

/**
 * @param {Chart} chart
 * @param {Figures[]} points oldest first
 * @param {{ from: number, to: number, width: number, pointed: number | null }} frame `pointed` is a Unix time
 */
export function lineChart(chart, points, { from, to, width, pointed }) {
  const values = chart.lines.flatMap((line) => points.map((point) => line.of(point) ?? 0));
  const top = chart.top ?? ceiling(Math.max(0, ...values), chart.base ?? 1000);
  /** @param {number} at */
  const x = (at) => (LEFT + ((at - from) / (to - from)) * (width - LEFT - RIGHT)).toFixed(1);
  /** @param {number} value */
  const y = (value) => (HEIGHT - BOTTOM - (value / top) * (HEIGHT - BOTTOM - TOP)).toFixed(1);
  const levels = [0, top / 2, top].flatMap((value) => [
    svg("path", { class: "grid", d: `M${LEFT} ${y(value)}H${width - RIGHT}` }),
    svg("text", { x: LEFT - 6, y: y(value), dy: "0.32em", "text-anchor": "end" }, chart.axis(value)),
  ]);
  const step = [60, 120, 300, 600, 1200].find((step) => (to - from) / step <= width / 80) ?? 1800;
  const times = [];
  for (let at = Math.ceil(from / step) * step; at <= to; at += step) {
    const anchor = Number(x(at)) > width - 18 ? "end" : "middle";
    times.push(svg("path", { class: "grid", d: `M${x(at)} ${y(0)}v4` }), svg("text", { x: x(at), y: HEIGHT - 4, "text-anchor": anchor }, clock(at)));
  }
  const lines = chart.lines.map((line, number) => {
    let [path, last] = ["", -Infinity];
    for (const point of points) {
      const value = line.of(point);
      if (value === null) continue;
      // The empty segment draws a lone point as a dot.
      path += point.at - last > GAP_S ? `M${x(point.at)} ${y(value)}h0` : `L${x(point.at)} ${y(value)}`;
      last = point.at;
    }
    return svg("path", { class: `series ${line.style ?? `s${number}`}`, d: path });
  });
  const point = pointed === null ? undefined : points.find((point) => Math.abs(point.at - pointed) <= 5);
  const legend = chart.lines.map((line, number) => {
    const value = point ? line.of(point) : null;
    return el("span", { class: line.style ?? `s${number}` }, line.name, value !== null && ` ${chart.exact(value)}`);
  });
  const image = { class: "chart", width, height: HEIGHT, role: "img", "aria-label": `${chart.title} since ${clock(from)}, on a scale up to ${chart.axis(top)}` };
  return [
    svg("svg", image, ...levels, ...times, ...lines, point && svg("path", { class: "pointer", d: `M${x(point.at)} ${TOP}V${y(0)}` })),
    el("p", { class: "key" }, ...legend, point && el("time", {}, clock(point.at, true))),
  ];
}

/**
 * How far along the time axis the pointer is, from 0 to 1; null outside of a chart.
 * @param {MouseEvent} event
 */
export function pointedAt(event) {
  const chart = event.target instanceof Element && event.target.closest(".chart");
  if (!chart) return null;
  const { left, width } = chart.getBoundingClientRect();
  return (event.clientX - left - LEFT) / (width - LEFT - RIGHT);
}
