// Shows the problems that `kubeforge status` also reports, with links to what they affect.

import { make } from "./dom.js";
import { button, soft, tone, words } from "./parts.js";
import { choose, link } from "./route.js";
import { data } from "./store.js";

const SHOWN = 4;
const SEVERITIES = { error: "bad", workload: "warn", warning: "warn", notice: "busy" };

export const problemTone = (problem) => SEVERITIES[problem.severity];
export const problemsOf = (label) => data.problems.filter((problem) => problem.affects.includes(label));

// An affected object is written as its kind and name, such as `pod shop/web`, and maybe a remark.
function parse(label) {
  const [kind, name = ""] = label.split(" ");
  return { kind, name };
}

function commonPrefix(names) {
  const sorted = names.toSorted(), first = sorted[0], last = sorted.at(-1);
  const end = [...first].findIndex((letter, index) => letter !== last[index]);
  return end < 0 ? first : first.slice(0, end);
}

// The list that has the problem's objects, filtered so that they are among its first rows.
function target({ topic, affects }) {
  const objects = affects.map(parse);
  const names = (kind) => objects.filter((object) => object.kind === kind).map((object) => object.name);
  const filter = (kind) => names(kind).length && commonPrefix(names(kind));
  if (topic === "nodes") return link(topic, { filter: filter("node") || filter("machine") });
  if (topic !== "pods" && topic !== "pending") return link(topic);
  if (names("namespace").length) return link(topic, { namespace: names("namespace")[0], unhealthy: 1 });
  // A workload whose pods were rejected has none to list.
  if (objects.length && !names("pod").length) return link("events", { filter: commonPrefix(objects.map((object) => object.name)) });
  return link(topic, { filter: filter("pod"), unhealthy: topic === "pods" && 1 });
}

function affected(label) {
  const { kind, name } = parse(label);
  if (kind === "pod") return button(label, () => choose({ pod: name }));
  if (kind === "node" || kind === "machine") return make("a", { href: link("nodes", { filter: name }) }, label);
  if (kind === "PVC" && data.has_inventory) return make("a", { href: link("maintenance", { filter: name }) }, label);
  return make("span", {}, label);
}

function affectedList({ affects }) {
  const group = (labels) => make("div", { class: "affected" }, labels.map(affected));
  const shown = affects.length > SHOWN + 1 ? SHOWN : affects.length;
  return soft(group(affects.slice(0, shown)),
    shown < affects.length && make("details", {}, make("summary", {}, `${affects.length - shown} more`), group(affects.slice(shown))));
}

// Causes quote what tenants wrote, so only a remedy's backticks mark commands.
export function problemList(problems, { withAffected = true } = {}) {
  return make("ul", { class: "problems" }, problems.map((problem) => make("li", { key: problem.affects[0] ?? problem.cause, class: "problem" },
    tone(problemTone(problem), make("a", { href: target(problem) }, problem.cause)),
    problem.remedy && make("div", {}, words(problem.remedy)),
    withAffected && problem.affects.length > 0 && affectedList(problem))));
}
