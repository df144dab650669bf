// Shows, node by node, why pods are not scheduled.

import { make } from "./dom.js";
import { plural, RESOURCES } from "./format.js";
import { age, allClear, button, count, filterInput, legend, matcher, panel, podName, showMore, table, toolbar } from "./parts.js";
import { fit } from "./plots.js";
import { choose, limit } from "./route.js";
import { data } from "./store.js";

const POD_STEP = 25, NODE_STEP = 12;
const PHRASES = [
  [/^node\(s\) had untolerated taint/, (node) => node.taints
    .filter((taint) => !taint.endsWith("PreferNoSchedule") && !taint.startsWith("node.kubernetes.io/unschedulable"))
    .map((taint) => `taint ${taint}`)],
  [/^Insufficient (\S+)$/, (node, match) => [`insufficient ${match[1] === "cpu" ? "CPU" : match[1]}`]],
  [/^node\(s\) were unschedulable/, () => ["cordoned"]],
  [/^node\(s\) didn't match Pod's node affinity/, () => ["does not match the pod's node selector or affinity"]],
  [/^(?:node\(s\) )?(.*)$/s, (node, match) => [match[1]]],
];

export const unscheduledPods = () => data.pods.filter((pod) => !pod.node && !pod.finished);
const free = (node, index) => node.has[index] - node.asked[index];
const chip = (text, kind = "") => make("span", { class: `chip ${kind}` }, text);

// The nodes that were tried for a pod, with the reasons in `obstacles`. The closest fit comes first.
function candidates(pod) {
  const reasons = data.reasons.nodes[pod.uid] ?? {};
  const phrases = (node) => reasons[node.name].flatMap((reason) => {
    const [pattern, phrase] = PHRASES.find(([candidate]) => candidate.test(reason));
    return phrase(node, pattern.exec(reason));
  });
  return data.nodes.filter((node) => Object.hasOwn(reasons, node.name))
    .map((node) => ({ ...node, obstacles: [...new Set(phrases(node))] }))
    .sort((left, right) => left.obstacles.length - right.obstacles.length || free(right, 0) - free(left, 0));
}

function obstacles(pod, nodes) {
  const capacity = (node, { index, show }) => make("div", { class: "fit" }, fit(node.has[index], node.asked[index], pod.asks[index]),
    make("small", { class: free(node, index) < pod.asks[index] ? "bad" : "" }, `${show(Math.max(free(node, index), 0))} free`));
  const columns = [
    { title: "Node", kind: "name", cell: (node) => make("strong", {}, node.name) },
    ...RESOURCES.map((resource) => ({ title: resource.title, cell: (node) => capacity(node, resource) })),
    { title: "Why the pod does not fit", kind: "wide", cell: (node) => (node.obstacles.length ? node.obstacles.map((text) => chip(text)) : chip("the pod would fit now", "ok")) },
  ];
  const counts = [...Map.groupBy(nodes.flatMap((node) => node.obstacles), String)].sort(([, left], [, right]) => right.length - left.length);
  return [
    nodes.length > 1 && counts.length > 0 && make("p", {}, counts.map(([text, all]) => chip(`${all.length} of ${nodes.length}: ${text}`))),
    table(`Nodes for ${pod.name}`, "obstacles", columns, nodes.slice(0, limit("nodes", NODE_STEP)), (node) => node.name),
    legend(["done", "requested by other pods"], ["ok", "this pod"], ["bad", "exceeds allocatable"]),
    showMore("nodes", NODE_STEP, nodes.length),
  ];
}

function explanation(pod) {
  const nodes = candidates(pod);
  const requests = RESOURCES.filter(({ index }) => pod.asks[index]).map(({ index, show }) => show(pod.asks[index]));
  return panel({ key: pod.uid, kind: "waiting", sources: ["pods", "nodes"] },
    make("h3", {}, button(podName(pod), () => choose({ pod: podName(pod) }))),
    make("p", {}, "has been pending for ", age(pod.created), ` and requests ${requests.join(" and ") || "no CPU or memory"}. `,
      data.reasons.everywhere[pod.uid] || (nodes.length ? "" : pod.why || "The scheduler has not tried it yet.")),
    nodes.length > 0 && obstacles(pod, nodes));
}

export function pending() {
  const all = unscheduledPods(), matches = matcher();
  const rows = all.filter((pod) => matches(podName(pod))).sort((left, right) => left.created - right.created);
  return [
    toolbar(filterInput("Filter by name"), all.length > 0 && count(`${rows.length < all.length ? `${rows.length} of ` : ""}${plural(all.length, "pod")}`)),
    rows.slice(0, limit("limit", POD_STEP)).map(explanation),
    !all.length && panel({ key: "none" }, allClear(["pods"], "All pods are scheduled.", "Unknown, because the pods are not current.")),
    showMore("limit", POD_STEP, rows.length),
  ];
}
