// The frame: navigation, polling and keys. Each page is a function that returns its elements.

import { details, detailsEventQuery } from "./details.js";
import { byId, make, update } from "./dom.js";
import { events, eventQuery } from "./events.js";
import { inventory } from "./inventory.js";
import { load } from "./load.js";
import { maintenance } from "./maintenance.js";
import { nodes } from "./nodes.js";
import { overview } from "./overview.js";
import { notices, tone } from "./parts.js";
import { pending, unscheduledPods } from "./pending.js";
import { pods } from "./pods.js";
import { problemTone } from "./problems.js";
import * as route from "./route.js";
import * as store from "./store.js";

const POLL_MILLISECONDS = 2000;
const PAGES = new Map(Object.entries({ overview, nodes, pods, pending, events, load, inventory, maintenance }));
const main = byId("main"), dialog = byId("details");

const currentPage = () => (PAGES.has(route.current().page) ? route.current().page : "overview");
const neededEvents = () => (route.option("pod") ? detailsEventQuery() : currentPage() === "events" ? eventQuery() : "");
const refresh = () => store.refresh(neededEvents);

function liveness() {
  const states = store.gaps().map((gap) => gap.state);
  if (states.includes("stale")) return ["bad", "out of date"];
  if (states.some((state) => state !== "loading")) return ["warn", "incomplete"];
  return states.length || !store.data ? ["busy", "loading"] : ["ok", "live"];
}

function tabs({ problems, differences }) {
  const badges = {
    overview: [problems.length, problems.length && problemTone(problems[0])],
    pending: [unscheduledPods().length, "warn"],
    inventory: [differences.length, "warn"],
  };
  return [...PAGES.keys()].map((name) => {
    const [count, kind] = badges[name] ?? [0];
    return make("a", { href: route.link(name), "aria-current": name === currentPage() && "page" },
      name[0].toUpperCase() + name.slice(1), count > 0 && make("b", { class: kind }, count));
  });
}

function draw() {
  const { data } = store, page = currentPage(), [kind, state] = liveness();
  update(byId("state"), tone(kind, state));
  update(main, notices(), data && make("div", { key: page, class: "stack" }, PAGES.get(page)()));
  if (!data) return;
  update(byId("pages"), tabs(data));
  update(byId("cluster"), data.name);
  const marks = [kind === "bad" || kind === "warn" ? state : "", data.problems.length].filter(Boolean);
  document.title = `${marks.map((mark) => `(${mark}) `).join("")}${data.name} · KubeForge`;
  if (route.option("pod")) {
    update(dialog, details(route.option("pod")));
    if (!dialog.open) dialog.showModal();
  } else if (dialog.open) dialog.close();
}

function redraw() {
  draw();
  if (neededEvents() && neededEvents() !== store.events?.query) refresh();
}

let shownPage = currentPage();

addEventListener("hashchange", () => {
  redraw();
  if (shownPage === currentPage()) return;
  shownPage = currentPage();
  if (!dialog.open) main.focus({ preventScroll: true });
  scrollTo(0, 0);
});

addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || dialog.open) return;
  if (event.target.matches("input[type=search], select")) {
    if (event.key !== "Escape") return;
    event.preventDefault(); // Browsers would clear the filter.
    event.target.blur();
  } else if (event.key === "/" && byId("filter")) {
    event.preventDefault();
    byId("filter").focus();
  } else if (/^[1-8]$/.test(event.key)) location.hash = [...PAGES.keys()][event.key - 1];
});

dialog.addEventListener("close", () => !dialog.open && route.option("pod") && route.choose({ pod: "" }));
addEventListener("redraw", redraw);
addEventListener("fetched", draw);
addEventListener("refresh", refresh);
document.addEventListener("visibilitychange", refresh);
setInterval(() => {
  if (store.outage()) draw(); // A request that hangs never causes a redraw.
  refresh();
}, POLL_MILLISECONDS);
refresh();
