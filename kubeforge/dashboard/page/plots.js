// Charts, built as SVG elements.

import { clock } from "./format.js";

const SVG = "http://www.w3.org/2000/svg";
// Samples come every 15 seconds. A longer pause than this is drawn as a gap, not as a line.
const GAP_SECONDS = 50;

function svg(tag, attributes = {}, ...children) {
  const made = document.createElementNS(SVG, tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

// The area and the line of each unbroken run of points. `x` and `y` convert times and values.
function curves(points, x, y) {
  const runs = [];
  points.forEach((point, index) => {
    if (index && point[0] - points[index - 1][0] <= GAP_SECONDS) runs.at(-1).push(point);
    else runs.push([point]);
  });
  return runs.flatMap((run) => {
    const path = `M${run.map(([time, value]) => `${x(time).toFixed(1)} ${y(value).toFixed(1)}`).join("L")}`;
    return [
      svg("path", { class: "area", d: `${path}V${y(0)}H${x(run[0][0]).toFixed(1)}Z` }),
      svg("path", { class: "line", d: path, "vector-effect": "non-scaling-stroke" }),
    ];
  });
}

// A round number at or above `value` that divides well.
function ceiling(value) {
  if (value <= 0) return 1;
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 2.5, 5, 10].find((step) => step * power >= value) * power;
}

// One curve over time. `points` are [seconds, value]; `top` is the most there can be, `show` makes texts
// of values, which are round in `unit`.
export function plot(points, { top, kind, show, unit, width, label }) {
  const height = 170, left = 62, bottom = 20, above = 8;
  const view = svg("svg", { class: `plot ${kind}`, viewBox: `0 0 ${width} ${height}`, role: "img", "aria-label": label });
  if (points.length < 2) {
    const wait = svg("text", { x: width / 2, y: height / 2, "text-anchor": "middle" });
    wait.textContent = points.length ? "the chart starts with the next sample" : "no samples yet";
    view.append(wait);
    return view;
  }
  const most = Math.min(top, unit * ceiling((Math.max(...points.map((one) => one[1])) * 1.15) / unit));
  const first = points[0][0], last = points[points.length - 1][0];
  const x = (time) => left + ((time - first) / (last - first)) * (width - left - 6);
  const y = (value) => above + (1 - Math.min(value / most, 1)) * (height - above - bottom);
  for (const part of [0, 0.5, 1]) {
    const text = svg("text", { x: left - 8, y: y(most * part) + 4, "text-anchor": "end" });
    text.textContent = show(most * part);
    view.append(svg("line", { class: "rule", x1: left, x2: width - 6, y1: y(most * part), y2: y(most * part) }), text);
  }
  for (const [time, anchor] of [[first, "start"], [(first + last) / 2, "middle"], [last, "end"]]) {
    const text = svg("text", { x: x(time), y: height - 4, "text-anchor": anchor });
    text.textContent = clock(time);
    view.append(text);
  }
  view.append(...curves(points, x, y));
  const rule = svg("line", { class: "now", y1: above, y2: height - bottom });
  const dot = svg("circle", { class: "dot", r: 4 });
  const read = svg("text", { class: "read", y: above + 3 });
  const reading = svg("g", { visibility: "hidden" }, rule, dot, read);
  view.append(reading);
  view.addEventListener("pointermove", (event) => {
    const box = view.getBoundingClientRect();
    const time = first + (((event.clientX - box.left) / box.width) * width - left) / (width - left - 6) * (last - first);
    const near = points.reduce((best, one) => (Math.abs(one[0] - time) < Math.abs(best[0] - time) ? one : best));
    const at = x(near[0]), right = at > width * 0.7;
    rule.setAttribute("x1", at);
    rule.setAttribute("x2", at);
    dot.setAttribute("cx", at);
    dot.setAttribute("cy", y(near[1]));
    read.setAttribute("x", at + (right ? -8 : 8));
    read.setAttribute("text-anchor", right ? "end" : "start");
    read.textContent = `${show(near[1])} at ${clock(near[0])}`;
    reading.setAttribute("visibility", "visible");
  });
  view.addEventListener("pointerleave", () => reading.setAttribute("visibility", "hidden"));
  return view;
}

// A small chart without axes.
export function sparkline(points, { kind, label, height = 40 }) {
  const width = 240;
  const view = svg("svg", { class: `plot ${kind}`, viewBox: `0 0 ${width} ${height}`, height, preserveAspectRatio: "none", role: "img", "aria-label": label });
  if (points.length < 2) return view;
  const first = points[0][0], last = points[points.length - 1][0];
  const top = Math.max(...points.map(([, value]) => value), 1e-9) * 1.25;
  const x = (time) => ((time - first) / (last - first)) * width;
  view.append(...curves(points, x, (value) => height - 2 - (value / top) * (height - 4)));
  return view;
}

// What a node has of something, what others have asked for, and what the pod asks on top: red where it does not fit.
export function fit(has, asked, wants) {
  const view = svg("svg", { viewBox: "0 0 200 14", preserveAspectRatio: "none", "aria-hidden": "true" });
  const scale = 200 / Math.max(has, asked + wants, 1e-9);
  const part = (from, to, fill, opacity = 1) => {
    if (to > from) view.append(svg("rect", { x: from * scale, y: 2, width: (to - from) * scale, height: 10, fill, opacity }));
  };
  part(0, has, "var(--track)");
  part(0, Math.min(asked, has), "var(--done)", 0.75);
  part(asked, Math.min(asked + wants, has), "var(--ok)");
  part(Math.max(asked, has), asked + wants, "var(--bad)");
  view.append(svg("rect", { x: Math.min(has * scale, 198.5), y: 0, width: 1.5, height: 14, fill: "var(--ink)" }));
  return view;
}
