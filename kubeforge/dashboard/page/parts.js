// The elements that several pages share.

import { make } from "./dom.js";
import { duration, exact, list, moment, now } from "./format.js";
import { choose, limit, option } from "./route.js";
import { data, gaps, isCurrent } from "./store.js";

// Text between backticks is a command.
export const words = (text) => text.split("`").map((part, index) => (index % 2 ? make("code", {}, part) : part));
export const tone = (kind, ...content) => make("span", { class: `tone ${kind}` }, make("span", {}, content));
export const soft = (...content) => make("div", { class: "soft" }, content);
export const age = (time) => (time ? make("time", { title: exact(time) }, duration(now() - time)) : "-");
export const button = (text, onclick) => make("button", { class: "plain", type: "button", onclick }, text);
export const podName = (pod) => `${pod.namespace}/${pod.name}`;
export const legend = (...items) =>
  make("p", { class: "key" }, items.map(([kind, text]) => make("span", { class: kind }, make("i"), text)));

// A box whose content comes from `sources`. It is marked while one of them is not current.
export function panel({ title, kind = "", sources = [], key = title }, ...content) {
  return make("section", { key, class: `panel ${kind} ${isCurrent(...sources) ? "" : "stale"}` },
    title && make("h2", {}, title), content);
}

// Good news is only shown while its sources are current.
export function allClear(sources, text, otherwise) {
  return make("p", { class: "well" }, isCurrent(...sources) ? tone("ok", text) : tone("warn", otherwise));
}

// Machines are asked only once a minute.
export function lastMachineCheck() {
  if (!data.has_inventory) return soft("Machines, backups and certificates are not checked without an inventory.");
  return data.machines_checked > 0 && soft("Machines, backups and certificates were checked ", age(data.machines_checked), " ago.");
}

const GAP_TITLES = { stale: "Out of date", unavailable: "Unavailable", forbidden: "Forbidden" };

// Says what is not current, since when and why.
export function notices() {
  return make("div", { key: "notices", class: "notices" }, gaps().map((gap) => {
    if (gap.state === "loading") return make("p", { class: "notice busy" }, `Loading ${list(gap.subjects)} ...`);
    return make("p", { class: `notice ${gap.state === "stale" ? "bad" : "warn"}` },
      make("strong", {}, `${GAP_TITLES[gap.state]} since ${moment(gap.since)} (`, age(gap.since), `): ${list(gap.subjects)}. `),
      words(gap.reason));
  }));
}

// A column has a `title`, a `cell` function, and optionally a `kind` (its CSS class) and a `sort` name.
// On a narrow screen each row becomes a card, where `data-label` replaces the headings.
export function table(label, kind, columns, rows, key) {
  const sort = option("sort");
  const heading = (column) => make("th", {
    scope: "col", class: column.kind,
    "aria-sort": column.sort && { [column.sort]: "ascending", [`-${column.sort}`]: "descending" }[sort],
  }, column.sort ? button(column.title, () => choose({ sort: (sort === column.sort ? "-" : "") + column.sort })) : column.title);
  const cell = (column, row) => make("td", { class: column.kind, "data-label": column.title }, make("div", {}, column.cell(row)));
  return make("table", { class: kind, "aria-label": label },
    make("thead", {}, make("tr", {}, columns.map(heading))),
    make("tbody", {}, rows.map((row) => make("tr", { key: key(row) }, columns.map((column) => cell(column, row))))));
}

// The button below a list of `total` items, of which `limit(name, step)` are shown.
export function showMore(name, step, total) {
  const shown = limit(name, step), hidden = total - shown;
  return hidden > 0 && make("p", { key: "more", class: "more" },
    button(hidden > step ? `Show ${step} more of ${hidden}` : `Show ${hidden} more`, () => choose({ [name]: shown + step })));
}

export const toolbar = (...content) => make("div", { key: "toolbar", class: "toolbar" }, content);
export const count = (text) => make("span", { class: "count" }, text);

export const filterInput = (label) => make("input", {
  type: "search", id: "filter", placeholder: label, "aria-label": label, title: "Press / to filter",
  value: option("filter"), oninput: (event) => choose({ filter: event.target.value }),
});

// Returns a function that tests whether a row's text has every word of the filter.
export function matcher() {
  const wanted = option("filter").toLowerCase().split(/\s+/);
  return (text) => wanted.every((word) => text.toLowerCase().includes(word));
}

export const checkbox = (name, label) => make("label", { key: name }, make("input", {
  type: "checkbox", checked: Boolean(option(name)), onchange: (event) => choose({ [name]: event.target.checked && 1 }),
}), label);

export function namespaceSelect(namespaces) {
  const chosen = option("namespace"), names = [...new Set(["", chosen, ...namespaces])].sort();
  return make("select", { "aria-label": "Namespace", value: chosen, onchange: (event) => choose({ namespace: event.target.value }) },
    names.map((name) => make("option", { key: name, value: name }, name || "all namespaces")));
}
