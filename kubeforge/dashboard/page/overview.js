import { make } from "./dom.js";
import { RESOURCES, share, sum } from "./format.js";
import { lastMachineCheck, legend, panel, podName, showMore, soft, tone } from "./parts.js";
import { sparkline } from "./plots.js";
import { isUnhealthy } from "./pods.js";
import { problemList } from "./problems.js";
import { choose, limit, link } from "./route.js";
import { clusterUsage, data, gaps, isKnown } from "./store.js";

const STEP = 10;
const POD_TONES = [["ok", "running"], ["busy", "starting or stopping"], ["warn", "pending or not ready"], ["bad", "failing"], ["done", "completed"]];

const figure = (value, unit) => make("p", { class: "figure" }, value, make("small", {}, ` ${unit}`));
const card = (title, source, content) =>
  panel({ title, kind: "w3", sources: [source] }, isKnown(source) ? content : figure("-", "unknown"));

function nodesCard({ nodes }) {
  return card("Nodes", "nodes", [
    figure(nodes.filter((node) => node.ready).length, `of ${nodes.length} ready`),
    soft(`Kubernetes ${[...new Set(nodes.map((node) => node.version))].join(", ")}`),
  ]);
}

function podsCard({ pods }) {
  const byTone = Object.groupBy(pods, (pod) => pod.tone);
  const others = POD_TONES.slice(1, 4).filter(([kind]) => byTone[kind]).map(([kind, text]) => `${byTone[kind].length} ${text}`);
  return card("Pods", "pods", [figure(byTone.ok?.length ?? 0, "running"), soft(others.join(", ") || "none pending or failing")]);
}

function usageCard({ nodes }, { index, kind, title, show }) {
  // A node without a sample does not count as idle.
  const measured = nodes.filter((node) => node.uses);
  const uses = sum(measured, (node) => node.uses[index]), has = sum(measured, (node) => node.has[index]);
  return card(title, "metrics", [
    measured.length ? figure(share(uses, has), `${show(uses)} of ${show(has)}`) : figure("-", data.has_metrics ? "unknown" : "no metrics API"),
    measured.length > 0 && measured.length < nodes.length && soft(`on the ${measured.length} of ${nodes.length} nodes that report it`),
    sparkline(clusterUsage(index), { kind, label: `${title} over time` }),
  ]);
}

function attention() {
  const problems = data.problems, isComplete = !gaps().length;
  const isLoading = gaps().every((gap) => gap.state === "loading");
  const verdict = isComplete ? tone("ok", "No problems found.")
    : isLoading ? tone("busy", "Still checking ...") : tone("warn", "There may be problems that are not shown, because some data is not current.");
  return panel({ title: "Needs attention", kind: "w6", sources: ["nodes", "pods", "workloads", "machines"] },
    !(isComplete && problems.length) && make("p", { key: "verdict", class: "well" }, verdict),
    problemList(problems.slice(0, limit("limit", STEP))),
    showMore("limit", STEP, problems.length),
    lastMachineCheck());
}

function square(pod) {
  const text = `${podName(pod)}: ${pod.state}`;
  // Tab stops only at the pods that need attention. The node's link leads to all of them.
  return make("button", {
    key: pod.uid, class: pod.tone, type: "button", title: text, "aria-label": text, tabindex: !isUnhealthy(pod) && -1,
    onclick: () => choose({ pod: podName(pod) }),
  });
}

function podsByNode({ nodes, pods }) {
  const groups = Map.groupBy(pods, (pod) => pod.node), tones = new Map(nodes.map((node) => [node.name, node.tone]));
  const box = (name) => make("div", { key: name, class: `box ${tones.get(name) === "bad" ? "bad" : ""}` },
    make("h3", {}, make("a", { href: name ? link("pods", { node: name }) : link("pending") }, name || "Not scheduled"),
      make("span", { class: "soft" }, isKnown("pods") ? groups.get(name)?.length ?? 0 : "?")),
    make("div", { class: "squares" }, groups.get(name)?.map(square)));
  return panel({ title: "Pods by node", kind: "w6 stack", sources: ["pods", "nodes"] },
    make("div", { class: "boxes" }, [...new Set([...tones.keys(), ...groups.keys()])].map(box)), legend(...POD_TONES));
}

export function overview() {
  return make("div", { class: "grid" },
    nodesCard(data), podsCard(data), RESOURCES.map((resource) => usageCard(data, resource)), attention(), podsByNode(data));
}
