// The dialog that shows one pod.

import { make } from "./dom.js";
import { EVENT_COLUMNS } from "./events.js";
import { RESOURCES } from "./format.js";
import { age, notices, podName, showMore, soft, table, tone } from "./parts.js";
import { problemList, problemsOf } from "./problems.js";
import { choose, limit, link, option } from "./route.js";
import { data, events, isCurrent } from "./store.js";

const STEP = 50;

export const detailsEventQuery = () => `${new URLSearchParams({ pod: option("pod"), limit: limit("podevents", STEP) })}`;

function facts(pod) {
  const pairs = [
    ["State", [tone(pod.tone, pod.state), pod.node_lost && soft("Its node is not ready, so this may be out of date.")]],
    ["Reason", pod.why],
    ["Node", pod.node
      ? make("a", { href: link("nodes", { filter: pod.node }) }, pod.node)
      : make("a", { href: link("pending", { filter: podName(pod) }) }, "Why this pod is not scheduled")],
    ["Ready", pod.ready],
    ["Restarts", [pod.restarts, pod.restarts > 0 && pod.restarted > 0 && [" (", age(pod.restarted), " ago)"]]],
    ["Age", age(pod.created)],
    ...RESOURCES.map(({ title, index, show }) => [title, `${pod.uses ? `uses ${show(pod.uses[index])}, ` : ""}requests ${show(pod.asks[index])}`]),
    ["Images", pod.images.map((image) => make("div", {}, image))],
  ];
  return make("dl", { class: isCurrent("pods") ? "" : "stale" },
    pairs.filter(([, value]) => value).map(([name, value]) => [make("dt", { key: name }, name), make("dd", { key: name }, value)]));
}

function podEvents(name) {
  if (new URLSearchParams(events?.query).get("pod") !== name) return soft("The Events have not been read.");
  if (!events.items.length) return soft(isCurrent("events") ? "The cluster has no Events for this pod." : "Unknown, because the Events are not current.");
  const columns = EVENT_COLUMNS.filter((column) => column.title !== "Object");
  return [table(`Events of ${name}`, "events", columns, events.items, (event) => event.uid), showMore("podevents", STEP, events.matching)];
}

export function details(name) {
  const pod = data.pods.find((candidate) => podName(candidate) === name), problems = problemsOf(`pod ${name}`);
  const section = (title, ...content) => make("section", { key: title }, make("h3", {}, title), content);
  return make("div", { class: "sheet" },
    make("header", {}, make("h2", { id: "details-title" }, name), make("button", { class: "close", type: "button", onclick: () => choose({ pod: "", podevents: "" }) }, "Close")),
    notices(),
    pod ? facts(pod) : make("p", {}, isCurrent("pods") ? "This pod does not exist." : "This pod is unknown, because the pods are not current."),
    problems.length > 0 && section("Problems", problemList(problems, { withAffected: false })),
    section("Events", podEvents(name)),
    pod && section("Inspect with kubectl", make("pre", {},
      `kubectl -n ${pod.namespace} describe pod ${pod.name}\nkubectl -n ${pod.namespace} logs ${pod.name} --all-containers`)));
}
