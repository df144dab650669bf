import { make } from "./dom.js";
import { plural, RESOURCES, share } from "./format.js";
import { age, count, filterInput, lastMachineCheck, legend, matcher, panel, soft, table, tone, toolbar } from "./parts.js";
import { link } from "./route.js";
import { data, isCurrent, isKnown } from "./store.js";

function usage(node, { index, kind, show }) {
  const uses = node.uses?.[index], asked = node.asked[index], has = node.has[index];
  const width = (amount) => `${Math.min(100, (amount / (has || 1)) * 100)}%`;
  const title = `used ${node.uses ? show(uses) : "unknown"}, requested ${isKnown("pods") ? show(asked) : "unknown"}, allocatable ${show(has)}`;
  return make("div", { class: "measure" },
    make("div", { class: `bar-line ${kind}`, title }, make("i", { width: width(uses ?? 0) }), isKnown("pods") && make("i", { class: "asked", width: width(asked) })),
    make("span", { class: "soft number" }, node.uses ? share(uses, has) : "-"));
}

function state(node) {
  if (!node.has) return soft(isCurrent("nodes") ? "not a Kubernetes node" : "unknown");
  const taints = node.taints.filter((taint) => !node.cordoned || !taint.startsWith("node.kubernetes.io/unschedulable"));
  return [
    node.ready ? tone(node.tone, node.why || "Ready") : [tone("bad", "Not ready"), soft(node.why)],
    node.cordoned && make("div", {}, tone("warn", "cordoned")),
    taints.map((taint) => soft(taint)),
  ];
}

function services({ name }) {
  const machine = data.machines[name];
  if (!machine) return soft(isKnown("machines") ? "not in the inventory" : "unknown");
  if (machine.problem) return tone("bad", machine.problem);
  return machine.down.length ? tone("bad", `down: ${machine.down.join(", ")}`) : tone("ok", `${machine.count} active`);
}

export function nodes() {
  const names = new Set(data.nodes.map((node) => node.name)), matches = matcher();
  const all = [...data.nodes, ...Object.keys(data.machines).filter((name) => !names.has(name)).map((name) => ({ name }))];
  const rows = all.filter((node) => matches([node.name, node.address, node.roles, node.taints, node.version].join(" ")));
  const ofNode = (cell) => (node) => node.has && cell(node);
  const columns = [
    { title: "Node", kind: "name", cell: (node) => [make("strong", {}, node.name), node.has && [soft(node.address), soft(node.roles.join(", "))]] },
    { title: "State", kind: "text", cell: state },
    ...RESOURCES.map((resource) => ({ title: resource.title, cell: ofNode((node) => usage(node, resource)) })),
    { title: "Pods", kind: "number", cell: ofNode((node) => make("a", { href: link("pods", { node: node.name }) }, `${isKnown("pods") ? node.pods : "?"} / ${node.room}`)) },
    ...(data.has_inventory ? [{ title: "Services", kind: "text", cell: services }] : []),
    { title: "Version", kind: "text", cell: ofNode((node) => [make("div", { class: "keep" }, node.version), soft(node.system)]) },
    { title: "Age", kind: "number", cell: ofNode((node) => age(node.created)) },
  ];
  return [
    toolbar(filterInput("Filter nodes"), legend(["cpu", "CPU in use"], ["memory", "memory in use"], ["tick", "requested by pods"]),
      isKnown("nodes") && count(`${rows.length < all.length ? `${rows.length} of ` : ""}${plural(all.length, "node")}`)),
    panel({ key: "list", kind: "table", sources: ["nodes", "pods", "machines"] }, table("Nodes", "nodes", columns, rows, (node) => node.name),
      !rows.length && make("p", { class: "more soft" }, isKnown("nodes") ? "No nodes match." : "The nodes have not been read.")),
    lastMachineCheck(),
  ];
}
