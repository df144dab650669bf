import { make } from "./dom.js";
import { plural, RESOURCES } from "./format.js";
import {
  age, button, checkbox, count, filterInput, matcher, namespaceSelect, panel, podName, showMore, soft, table, tone, toolbar,
} from "./parts.js";
import { choose, limit, option } from "./route.js";
import { data, isKnown } from "./store.js";

const STEP = 250;
const SORT_KEYS = new Map([
  ...["namespace", "name", "state", "restarts", "node"].map((field) => [field, (pod) => pod[field]]),
  ...RESOURCES.map(({ kind, index }) => [kind, (pod) => pod.uses?.[index] ?? 0]),
  ["age", (pod) => -pod.created],
]);
const worstFirst = (pod) => ({ bad: 0, warn: 1 })[pod.tone] ?? 2;
export const isUnhealthy = (pod) => worstFirst(pod) < 2;

const COLUMNS = [
  { title: "Namespace", sort: "namespace", cell: (pod) => soft(pod.namespace) },
  { title: "Pod", kind: "name", sort: "name", cell: (pod) => button(pod.name, () => choose({ pod: podName(pod) })) },
  { title: "State", sort: "state", cell: (pod) => [tone(pod.tone, pod.state), pod.cause && soft(`after ${pod.cause}`), pod.node_lost && soft("its node is not ready")] },
  { title: "Ready", kind: "number", cell: (pod) => pod.ready },
  { title: "Restarts", kind: "number", sort: "restarts", cell: (pod) => [pod.restarts, pod.restarts > 0 && pod.restarted > 0 && soft(age(pod.restarted), " ago")] },
  { title: "Node", sort: "node", cell: (pod) => pod.node || "-" },
  ...RESOURCES.map(({ title, kind, index, show }) => ({ title, kind: "number", sort: kind, cell: (pod) => (pod.uses ? show(pod.uses[index]) : "-") })),
  { title: "Age", kind: "number", sort: "age", cell: (pod) => age(pod.created) },
];

function sorted(rows) {
  const sort = option("sort"), direction = sort.startsWith("-") ? -1 : 1;
  const key = SORT_KEYS.get(sort.replace(/^-/, "")) ?? worstFirst;
  return rows.toSorted((left, right) => direction * ((key(left) > key(right)) - (key(left) < key(right))));
}

export function pods() {
  const [namespace, node, unhealthy] = ["namespace", "node", "unhealthy"].map(option), matches = matcher();
  const rows = sorted(data.pods.filter((pod) =>
    (!namespace || pod.namespace === namespace) && (!node || pod.node === node) && (!unhealthy || isUnhealthy(pod))
    && matches(`${podName(pod)} ${pod.node} ${pod.state} ${pod.cause}`)));
  return [
    toolbar(filterInput("Filter by name, node or state"), namespaceSelect(data.pods.map((pod) => pod.namespace)),
      checkbox("unhealthy", "only unhealthy pods"),
      node && make("span", { key: "node" }, `only on ${node} `, button("(show all nodes)", () => choose({ node: "" }))),
      isKnown("pods") && count(`${rows.length < data.pods.length ? `${rows.length} of ` : ""}${plural(data.pods.length, "pod")}`)),
    panel({ key: "list", kind: "table", sources: ["pods"] },
      table("Pods", "pods", COLUMNS, rows.slice(0, limit("limit", STEP)), (pod) => pod.uid),
      !rows.length && make("p", { class: "more soft" }, isKnown("pods") ? "No pods match." : "The pods have not been read."),
      showMore("limit", STEP, rows.length)),
  ];
}
