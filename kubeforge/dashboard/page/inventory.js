import { make } from "./dom.js";
import { moment, plural } from "./format.js";
import { age, allClear, panel, soft, tone, toolbar, words } from "./parts.js";
import { data, startComparison } from "./store.js";

function diff(text) {
  const kind = (line) => ({ "+": "added", "-": "removed" })[line[0]];
  return make("pre", {}, text.split("\n").map((line) => make("span", { class: kind(line) }, `${line}\n`)));
}

function outcome({ running, step, error, time, items }) {
  if (running || !time) return step;
  const when = [` at ${moment(time)} (`, age(time), " ago)"];
  if (error) return ["The comparison failed", when, ": ", words(error)];
  if (!items.length) return ["No differences", when, "."];
  return [plural(items.length, "difference"), when, words(". `kubeforge up` applies the changes.")];
}

export function inventory() {
  const { comparison, differences } = data;
  if (!data.has_inventory) return panel({ key: "none" }, soft(words("Machines and drift are not checked with `--kubeconfig`, because they need the inventory.")));
  return [
    panel({ title: "Machines", sources: ["nodes", "inventory"] }, differences.length
      ? make("ul", { class: "steps" }, differences.map((text) => make("li", {}, tone("warn", words(text)))))
      : allClear(["nodes", "inventory"], "The cluster's machines match the inventory.", "Unknown, because the nodes or the inventory are not current.")),
    panel({ title: "Configuration drift", kind: "stack", sources: ["inventory"] },
      soft(words("Compares files, packages, services, certificates and objects with the inventory, as `kubeforge plan` does. Nothing is changed.")),
      // A disabled button would lose the focus. The server ignores a request while it is comparing.
      toolbar(make("button", { class: "button", type: "button", "aria-disabled": `${comparison.running}`, onclick: startComparison }, "Compare all machines"),
        make("p", { class: "soft" }, outcome(comparison))),
      [...Map.groupBy(comparison.items, (item) => item.machine)].map(([machine, items]) => make("section", { key: machine },
        make("h3", {}, machine || "Cluster"),
        make("ul", { class: "steps" }, items.map((item) => make("li", { key: item.text },
          item.diff ? make("details", {}, make("summary", {}, item.text), diff(item.diff)) : item.text)))))),
  ];
}
