// A cluster can have too many Events to send them all, so the server filters them.

import { make } from "./dom.js";
import { plural } from "./format.js";
import { age, checkbox, count, filterInput, namespaceSelect, panel, showMore, table, tone, toolbar } from "./parts.js";
import { limit, option } from "./route.js";
import { events as found, isKnown } from "./store.js";

const STEP = 250;

export const EVENT_COLUMNS = [
  { title: "Last seen", kind: "number", cell: (event) => age(event.time) },
  { title: "Reason", kind: "reason", cell: (event) => (event.type === "Normal" ? event.reason : tone("warn", event.reason)) },
  { title: "Object", cell: (event) => [`${event.kind} `, event.namespace && make("span", { class: "soft" }, `${event.namespace}/`), event.name] },
  { title: "Message", kind: "text wide", cell: (event) => event.text },
  { title: "Count", kind: "number", cell: (event) => event.count > 1 && event.count },
];

export const eventQuery = () => `${new URLSearchParams({
  filter: option("filter"), namespace: option("namespace"), warnings: option("warnings"), limit: limit("limit", STEP),
})}`;

export function events() {
  // Until the response to a changed filter arrives, the previous rows stay. Those of one pod do not.
  const result = found && !new URLSearchParams(found.query).has("pod") ? found : null;
  const { items = [], matching = 0, total = 0, namespaces = [] } = result ?? {};
  const isRead = Boolean(result) && isKnown("events");
  return [
    toolbar(filterInput("Filter Events"), namespaceSelect(namespaces), checkbox("warnings", "only warnings"),
      isRead && count(`${matching < total ? `${matching} of ` : ""}${plural(total, "Event")}`)),
    panel({ key: "list", kind: "table", sources: ["events"] }, table("Events", "events", EVENT_COLUMNS, items, (event) => event.uid),
      !items.length && make("p", { class: "more soft" }, isRead ? "No Events match." : "The Events have not been read."),
      showMore("limit", STEP, matching)),
  ];
}
