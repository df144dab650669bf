import { make } from "./dom.js";
import { RESOURCES, share, sum } from "./format.js";
import { filterInput, matcher, panel, showMore, soft, toolbar } from "./parts.js";
import { plot, sparkline } from "./plots.js";
import { limit } from "./route.js";
import { clusterUsage, data, samples } from "./store.js";

const STEP = 60;

function clusterChart({ index, kind, noun, show, unit }, width) {
  const title = `Cluster ${noun}`, top = sum(data.nodes, (node) => node.has[index]) || Infinity;
  // An update would remove the value under the pointer, so the chart changes only with its samples.
  return panel({ title, kind: "w6", sources: ["metrics"] }, make("div", { key: `${samples.at(-1)?.[0]} ${top} ${width}`, frozen: true },
    plot(clusterUsage(index), { top, kind, show, unit, width, label: title })));
}

function nodeCharts(node) {
  const history = samples.filter(([, nodes]) => Object.hasOwn(nodes, node.name));
  return panel({ title: node.name, kind: "w3", sources: ["metrics", "nodes"] }, RESOURCES.map(({ index, kind, noun, show }) => [
    make("p", {}, make("strong", {}, node.uses ? share(node.uses[index], node.has[index]) : "-"),
      make("span", { class: "soft" }, ` ${noun}, ${node.uses ? show(node.uses[index]) : "unknown"} of ${show(node.has[index])}`)),
    sparkline(history.map(([time, nodes]) => [time, nodes[node.name][index]]), { kind, label: `${noun} of ${node.name}`, height: 34 }),
  ]));
}

export function load() {
  if (!data.has_metrics) return panel({ key: "off" }, soft("Usage is not measured, because the cluster has no metrics API."));
  const matches = matcher(), nodes = data.nodes.filter((node) => matches(node.name));
  const width = Math.min(640, innerWidth - 64); // Its text keeps a readable size on a narrow screen.
  return [
    make("div", { key: "cluster", class: "grid" }, RESOURCES.map((resource) => clusterChart(resource, width))),
    toolbar(filterInput("Filter nodes")),
    make("div", { key: "nodes", class: "grid" }, nodes.slice(0, limit("limit", STEP)).map(nodeCharts)),
    showMore("limit", STEP, nodes.length),
  ];
}
