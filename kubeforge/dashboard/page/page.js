"use strict";
// Everything that comes from the cluster becomes a text node: no string is ever read as HTML.

const PAGES = [
  ["overview", "Overview"], ["nodes", "Nodes"], ["pods", "Pods"], ["pending", "Pending"], ["events", "Events"],
  ["load", "Load"], ["inventory", "Inventory"], ["maintenance", "Maintenance"],
];
const POLL = 2000, SHOWN = 250;
const find = (id) => document.getElementById(id);
let data = null, opened = "";
const samples = [];
const chosen = { text: "", namespace: "", troubled: false, warnings: false, sort: "", down: false, all: {} };

// -- making elements

function make(tag, options = {}, ...children) {
  const made = document.createElement(tag);
  for (const [name, value] of Object.entries(options)) {
    if (value === undefined || value === false) continue;
    if (name.startsWith("on")) made.addEventListener(name.slice(2), value);
    else if (name === "width") made.style.width = value;
    else made.setAttribute(name, value === true ? "" : value);
  }
  made.append(...children.flat().filter((one) => one !== null && one !== undefined && one !== false));
  return made;
}

// What stands between backticks is something to type.
const words = (text) => (typeof text === "string" ? text.split("`").map((part, at) => (at % 2 ? make("code", {}, part) : part)) : text);
const tone = (kind, text) => make("span", { class: `tone ${kind}` }, make("span", {}, words(text)));
const panel = (size, title, ...children) => make("section", { class: `panel ${size}` }, title && make("h2", {}, title), ...children);

// Rows stay the elements they are while nothing in them changes: the focus, the selection and a thousand pods.
function fill(parent, rows, key, draw) {
  const before = parent.kept || new Map(), now = new Map();
  for (const row of rows) {
    const name = key(row), mark = JSON.stringify(row);
    const old = before.get(name);
    now.set(name, old && old.mark === mark ? old : { mark, element: draw(row) });
  }
  parent.kept = now;
  const wanted = [...now.values()].map((one) => one.element);
  if (wanted.length !== parent.children.length || wanted.some((one, at) => one !== parent.children[at])) {
    const held = document.activeElement, within = parent.contains(held) && wanted.some((one) => one.contains(held));
    parent.replaceChildren(...wanted);
    if (within) held.focus({ preventScroll: true });
  }
}

// -- words and numbers

const decimal = (value) => (value >= 10 ? Math.round(value) : Math.round(value * 10) / 10).toString();
const cores = (value) => (value >= 1 || value === 0 ? `${decimal(value)} ${Math.round(value * 10) === 10 ? "core" : "cores"}` : `${Math.round(value * 1000)} m`);
const share = (part, whole) => `${whole ? Math.round((part / whole) * 100) : 0} %`;
const plural = (count, noun) => `${count} ${noun}${count === 1 ? "" : "s"}`;

function bytes(value) {
  for (const unit of ["B", "KiB", "MiB", "GiB"]) {
    if (value < 1000) return `${decimal(value)} ${unit}`;
    value /= 1024;
  }
  return `${decimal(value)} TiB`;
}

function span(seconds) {
  const size = Math.abs(seconds);
  for (const [unit, length] of [["d", 86400], ["h", 3600], ["min", 60]]) if (size >= length * (unit === "min" ? 1 : 2)) return `${Math.floor(size / length)} ${unit}`;
  return `${Math.floor(size)} s`;
}

const exact = new Intl.DateTimeFormat([], { dateStyle: "medium", timeStyle: "medium" });

function ago(time) {
  const made = make("time", { title: exact.format(time * 1000), "data-time": time });
  made.textContent = time ? span(Date.now() / 1000 - time) : "-";
  return made;
}

const day = (time) => new Date(time * 1000).toLocaleDateString([], { year: "numeric", month: "short", day: "numeric" });

// -- pieces that several pages have

function measure(uses, asked, has, kind, show) {
  const line = make("div", { class: `bar-line ${kind}`, title: `used ${uses === null ? "unknown" : show(uses)}, requested ${show(asked)}, allocatable ${show(has)}` },
    make("i", { width: `${Math.min(100, ((uses || 0) / (has || 1)) * 100)}%` }),
    make("i", { class: "asked", width: `${Math.min(100, (asked / (has || 1)) * 100)}%` }));
  return make("div", { class: "measure" }, line, make("span", { class: "soft number" }, uses === null ? "-" : `${share(uses, has)}`));
}

const barKey = () => make("p", { class: "key" },
  make("span", { class: "cpu" }, make("i"), "CPU in use"), make("span", { class: "memory" }, make("i"), "memory in use"),
  make("span", {}, make("i", { class: "tick" }), "requested by pods"));

function table(headings, label) {
  const body = make("tbody");
  const cells = headings.map(([text, kind, sort]) => make("th", {
    scope: "col", class: kind, "aria-sort": sort && chosen.sort === sort ? (chosen.down ? "descending" : "ascending") : undefined,
  }, sort ? make("button", { type: "button", onclick: () => { chosen.down = chosen.sort === sort && !chosen.down; chosen.sort = sort; redraw(); } }, text) : text));
  return [make("div", { class: "scroll" }, make("table", { "aria-label": label }, make("thead", {}, make("tr", {}, cells)), body)), body];
}

const podButton = (pod) => make("button", { class: "plain", type: "button", onclick: () => open(pod.uid) }, pod.name);

function curve(index) {
  return samples.map(([time, nodes]) => [time, Object.values(nodes).reduce((sum, one) => sum + one[index], 0)]);
}

const highest = (points) => Math.max(...points.map((one) => one[1]), 1e-9) * 1.25;
const sum = (rows, get) => rows.reduce((total, one) => total + get(one), 0);

// -- pages: each returns its elements once, and a function that brings them up to date

const draw = {
  overview() {
    const cards = ["Nodes", "Pods", "CPU", "Memory"].map((title) => panel("w3", title, make("div")));
    const matters = make("ul", { class: "matters" }), more = make("div"), boxes = make("div", { class: "boxes" });
    const key = make("p", { class: "key" }, ...[["ok", "running"], ["busy", "starting"], ["warn", "pending or not ready"], ["bad", "failing"], ["done", "completed"]]
      .map(([kind, text]) => make("span", { class: kind }, make("i"), text)));
    const view = make("div", { class: "grid" }, cards, panel("w6", "Needs attention", matters, more), panel("w6", "Pods by node", boxes, make("br"), key));
    return [view, () => {
      const { nodes, pods } = data, ready = nodes.filter((one) => one.ready).length;
      const count = (kind) => pods.filter((one) => one.tone === kind).length;
      const card = (at, ...children) => cards[at].lastChild.replaceChildren(...children);
      card(0, make("p", { class: "figure" }, `${ready}`, make("small", {}, ` of ${nodes.length} ready`)), make("p", { class: "soft" }, `Kubernetes ${[...new Set(nodes.map((one) => one.version))].join(", ")}`));
      const others = [["busy", "starting"], ["warn", "pending or not ready"], ["bad", "failing"]].filter(([kind]) => count(kind)).map(([kind, word]) => `${count(kind)} ${word}`);
      card(1, make("p", { class: "figure" }, `${count("ok")}`, make("small", {}, " running")), make("p", { class: "soft" }, others.join(", ") || "none pending or failing"));
      for (const [at, index, kind, show] of [[2, 0, "cpu", cores], [3, 1, "memory", bytes]]) {
        const has = sum(nodes, (one) => one.has[index]), known = nodes.filter((one) => one.uses);
        const uses = sum(known, (one) => one.uses[index]);
        card(at, make("p", { class: "figure" }, known.length ? share(uses, has) : "-", make("small", {}, known.length ? ` ${show(uses)} of ${show(has)}` : ` of ${show(has)}`)),
          sparkline(curve(index), { top: highest(curve(index)), kind, label: `${cards[at].firstChild.textContent} over time` }));
      }
      const most = chosen.all.attention ? 500 : 9;
      rest(more, "attention", data.attention.length - most);
      if (data.attention.length) fill(matters, data.attention.slice(0, most), (one) => one.text + one.page, (one) => make("li", {}, make("a", { href: `#${one.page}` }, tone(one.tone, [one.text])),
        one.affects.length > 0 && make("p", { class: "soft" }, `Affects: ${one.affects.join("; ")}`), one.remedy && make("p", {}, words(one.remedy))));
      else fill(matters, [data.loaded], String, () => make("li", { class: "well" }, tone("ok", data.loaded ? "No problems found." : "Loading the cluster ...")));
      const byNode = new Map(nodes.map((node) => [node.name, []]));
      for (const pod of pods) byNode.get(pod.node)?.push(pod);
      const groups = nodes.map((node) => ({ name: node.name, why: node.ready ? "" : node.why, tone: node.tone, pods: byNode.get(node.name).map((pod) => [pod.uid, pod.tone, `${pod.namespace}/${pod.name}: ${pod.state}`]) }));
      const waiting = pods.filter((pod) => !pod.node).map((pod) => [pod.uid, pod.tone, `${pod.namespace}/${pod.name}: ${pod.state}`]);
      if (waiting.length) groups.push({ name: "Not scheduled", why: "", tone: "warn", pods: waiting });
      fill(boxes, groups, (one) => one.name, (one) => make("div", { class: `box ${one.tone === "bad" ? "bad" : ""}` },
        make("h3", {}, make("span", { title: one.name }, one.name), make("span", { class: "soft" }, `${one.pods.length}`)),
        make("div", { class: "squares" }, one.pods.map(([uid, kind, text]) => make("button", { class: kind, type: "button", title: text, "aria-label": text, onclick: () => open(uid) })))));
    }];
  },

  nodes() {
    const [view, body] = table([["Node"], ["State"], ["CPU"], ["Memory"], ["Pods", "number"], ["Services"], ["Version"], ["Age", "number"]], "Nodes");
    const others = make("div");
    return [make("div", {}, make("div", { class: "toolbar" }, barKey()), make("section", { class: "panel table" }, view), others), () => {
      const rows = data.nodes.map((one) => ({ ...one, machine: data.machines[one.name] }));
      const known = new Set(data.nodes.map((one) => one.name));
      for (const [name, machine] of Object.entries(data.machines)) if (!known.has(name)) rows.push({ name, machine });
      fill(body, rows, (one) => one.name, (one) => {
        const services = one.machine ? (one.machine.problem ? tone("bad", one.machine.problem) : one.machine.down.length ? tone("bad", `down: ${one.machine.down.join(", ")}`) : tone("ok", `${one.machine.count} active`)) : make("span", { class: "soft" }, data.has_inventory ? "checking ..." : "unknown");
        if (!one.has) return make("tr", {}, make("td", {}, one.name), make("td", { class: "soft", colspan: 4 }, "not a Kubernetes node"), make("td", {}, services), make("td", {}), make("td", {}));
        const state = one.ready ? (one.tone === "ok" ? tone("ok", "Ready") : tone("warn", one.why)) : tone("bad", "Not ready");
        return make("tr", {},
          make("td", { class: "keep" }, make("strong", {}, one.name), make("div", { class: "soft" }, one.address), make("div", { class: "soft" }, one.roles.join(", "))),
          make("td", {}, state, !one.ready && make("div", { class: "soft" }, one.why), one.cordoned && make("div", {}, tone("warn", "cordoned")), one.taints.filter((taint) => !one.cordoned || !taint.startsWith("node.kubernetes.io/unschedulable")).map((taint) => make("div", { class: "soft" }, taint))),
          make("td", {}, measure(one.uses && one.uses[0], one.asked[0], one.has[0], "cpu", cores)),
          make("td", {}, measure(one.uses && one.uses[1], one.asked[1], one.has[1], "memory", bytes)),
          make("td", { class: "number" }, `${one.pods} / ${one.room}`),
          make("td", {}, services),
          make("td", { class: "keep" }, one.version, make("div", { class: "soft" }, one.system)),
          make("td", { class: "number" }, ago(one.created)));
      });
    }];
  },

  pods() {
    const count = make("span", { class: "count" }), more = make("div", { class: "more" });
    const spaces = make("select", { "aria-label": "Namespace", onchange: (event) => { chosen.namespace = event.target.value; update(); } });
    const bar = make("div", { class: "toolbar" }, search("Filter by name, node or state"), spaces,
      make("label", {}, make("input", { type: "checkbox", checked: chosen.troubled, onchange: (event) => { chosen.troubled = event.target.checked; update(); } }), "only unhealthy pods"), count);
    const [view, body] = table([["Namespace", "", "namespace"], ["Pod", "", "name"], ["State", "", "state"], ["Ready", "number"], ["Restarts", "number", "restarts"], ["Node", "", "node"], ["CPU", "number", "cpu"], ["Memory", "number", "memory"], ["Age", "number", "created"]], "Pods");
    body.parentNode.classList.add("pods"); // columns of fixed width are laid out row by row
    const by = { cpu: (one) => (one.uses ? one.uses[0] : 0), memory: (one) => (one.uses ? one.uses[1] : 0) };
    return [make("div", {}, bar, make("section", { class: "panel table" }, view, more)), () => {
      const names = ["", ...new Set(data.pods.map((one) => one.namespace))];
      fill(spaces, names, String, (name) => make("option", { value: name }, name || "all namespaces"));
      spaces.value = chosen.namespace;
      const text = chosen.text.toLowerCase();
      let rows = data.pods.filter((one) => (!chosen.namespace || one.namespace === chosen.namespace) && (!chosen.troubled || one.tone === "bad" || one.tone === "warn")
        && (!text || `${one.namespace}/${one.name} ${one.node} ${one.state} ${one.cause}`.toLowerCase().includes(text)));
      const get = by[chosen.sort] || ((one) => one[chosen.sort]);
      if (chosen.sort) rows = [...rows].sort((one, two) => (get(one) < get(two) ? -1 : get(one) > get(two) ? 1 : 0) * (chosen.down ? -1 : 1));
      count.textContent = rows.length === data.pods.length ? plural(rows.length, "pod") : `${rows.length} of ${plural(data.pods.length, "pod")}`;
      const shown = chosen.all.pods ? rows : rows.slice(0, SHOWN);
      fill(body, shown, (one) => one.uid, (one) => make("tr", {},
        make("td", { class: "soft" }, one.namespace), make("td", {}, podButton(one)), make("td", {}, tone(one.tone, one.state), one.cause ? make("div", { class: "soft" }, `after ${one.cause}`) : ""),
        make("td", { class: "number" }, one.ready), make("td", { class: "number" }, `${one.restarts || ""}`), make("td", { class: "keep" }, one.node || "-"),
        make("td", { class: "number" }, one.uses ? cores(one.uses[0]) : "-"), make("td", { class: "number" }, one.uses ? bytes(one.uses[1]) : "-"),
        make("td", { class: "number" }, ago(one.created))));
      rest(more, "pods", rows.length - shown.length);
    }];
  },

  pending() {
    const list = make("div");
    return [list, () => {
      const rows = data.pods.filter((one) => !one.node && !one.finished).map((pod) => waiting(pod));
      if (rows.length) fill(list, rows, (one) => one.pod.uid, picture);
      else fill(list, [0], String, () => make("section", { class: "panel" }, make("p", { class: "well" }, tone("ok", "All pods are scheduled."))));
    }];
  },

  events() {
    const count = make("span", { class: "count" }), more = make("div", { class: "more" });
    const bar = make("div", { class: "toolbar" }, search("Filter events"),
      make("label", {}, make("input", { type: "checkbox", checked: chosen.warnings, onchange: (event) => { chosen.warnings = event.target.checked; update(); } }), "only warnings"), count);
    const [view, body] = table([["Last seen", "number"], ["Reason"], ["Object"], ["Message"], ["Count", "number"]], "Events");
    return [make("div", {}, bar, make("section", { class: "panel table" }, view, more)), () => {
      const text = chosen.text.toLowerCase();
      const rows = data.events.filter((one) => (!chosen.warnings || one.type !== "Normal") && (!text || `${one.reason} ${one.kind} ${one.namespace}/${one.name} ${one.text}`.toLowerCase().includes(text)));
      const shown = chosen.all.events ? rows : rows.slice(0, SHOWN);
      count.textContent = plural(rows.length, "event");
      fill(body, shown, (one) => `${one.kind}/${one.namespace}/${one.name}/${one.reason}/${one.text}/${one.time}`, eventRow);
      rest(more, "events", rows.length - shown.length);
    }];
  },

  load() {
    const big = make("div", { class: "grid" }), small = make("div", { class: "grid" });
    let drawn = "";
    return [make("div", {}, big, make("br"), small), () => {
      const { nodes } = data, mark = `${samples.length} ${nodes.length}`;
      if (drawn === mark) return; // somebody may be reading a curve
      drawn = mark;
      const whole = [[0, "cpu", "Cluster CPU", cores, 1], [1, "memory", "Cluster memory", bytes, 2 ** 30]].map(([index, kind, title, show, unit]) => {
        const has = sum(nodes, (one) => one.has[index]);
        return panel("w6", title, plot(curve(index), { top: has, kind, show, unit, label: title }));
      });
      big.replaceChildren(...whole);
      if (!samples.length) { small.replaceChildren(panel("w12", "", make("p", { class: "soft" }, "No samples yet. They come from the metrics API every 15 seconds, once that API is available."))); return; }
      small.replaceChildren(...nodes.slice(0, 60).map((node) => {
        const one = (index, kind, show) => {
          const points = samples.filter(([, all]) => all[node.name]).map(([time, all]) => [time, all[node.name][index]]);
          const last = points.length ? points[points.length - 1][1] : 0;
          return [make("p", {}, make("strong", {}, share(last, node.has[index])), make("span", { class: "soft" }, ` ${kind === "cpu" ? "CPU" : "memory"}, ${show(last)} of ${show(node.has[index])}`)),
            sparkline(points, { top: highest(points), kind, label: `${kind} of ${node.name}`, height: 34 })];
        };
        return panel("w3", node.name, one(0, "cpu", cores), one(1, "memory", bytes));
      }));
    }];
  },

  inventory() {
    const known = make("ul", { class: "steps" }), said = make("p", { class: "soft", role: "status" }), found = make("div");
    const button = make("button", { class: "button", type: "button", onclick: () => fetch("compare", { method: "POST" }).then(poll) }, "Compare all machines");
    return [make("div", { class: "grid" }, panel("w12", "Machines", known),
      panel("w12", "Configuration drift", make("p", { class: "soft" }, words("Compares files, packages, services, certificates and objects with the inventory, as `kubeforge plan` does. Nothing is changed.")), make("br"), make("div", { class: "toolbar" }, button, said), found)), () => {
      const { comparison, differences } = data;
      fill(known, differences.length ? differences : [""], String, (text) => make("li", {}, text ? tone("warn", text) : !data.has_inventory ? "This cluster has no inventory." : tone("ok", "The cluster's machines match the inventory.")));
      button.disabled = comparison.running || !data.has_inventory;
      const text = comparison.running ? comparison.step : comparison.error || (comparison.time ? (comparison.items.length ? `${plural(comparison.items.length, "difference")} at ${clock(comparison.time)}; \`kubeforge up\` applies the changes.` : `No differences at ${clock(comparison.time)}.`) : "");
      said.replaceChildren(...words(text));
      const groups = new Map();
      for (const item of comparison.items) groups.set(item.machine, [...(groups.get(item.machine) || []), item]);
      fill(found, [...groups], (one) => one[0], ([machine, items]) => make("section", {}, make("h3", {}, machine || "Cluster"), make("ul", { class: "steps" }, items.map((item) => make("li", {},
        item.diff ? make("details", {}, make("summary", {}, item.text), diff(item.diff)) : item.text)))));
    }];
  },

  maintenance() {
    const backup = make("div"), more = make("div", { class: "more" });
    const [view, body] = table([["Certificate"], ["Expires"], ["Time left"], ["Renewed by"]], "Certificates");
    const [volumeView, volumeBody] = table([["PVC"], ["Node"], ["Last copy"], ["Crash-consistent"], ["Last proved"], ["Problem"]], "Volume backups");
    const volumes = make("div", {}, make("section", { class: "panel table" }, volumeView), make("br"));
    return [make("div", {}, panel("", "Backups", backup), make("br"), volumes, make("section", { class: "panel table" }, view, more)), () => {
      const { time, operator, file, failed, reason, schedule } = data.backup;
      backup.replaceChildren(make("dl", {},
        make("dt", {}, "Last"), make("dd", {}, time ? [tone(data.backup.problems?.length ? "bad" : "ok", new Date(time).toLocaleString()), make("div", { class: "soft" }, `${file}, by ${operator}`)] : tone("warn", "no backup recorded")),
        failed && make("dt", {}, "Failed"), failed && make("dd", {}, tone("bad", `${failed}: ${reason}`)),
        make("dt", {}, "Proofs"), make("dd", {}, data.backup.proofs?.length ? data.backup.proofs.map((proof) => make("div", {},
          tone({ passed: "ok", failed: "bad" }[proof.outcome] || "warn", proof.time ? `${proof.outcome} ${new Date(proof.time).toLocaleString()}` : "not proved yet"),
          make("div", { class: "soft" }, [proof.file, proof.detail].filter(Boolean).join(": ")))) : "none"),
        make("dt", {}, "Schedule"), make("dd", {}, schedule || words("off; remove `backup.schedule` from the inventory for nightly backups"))));
      volumes.hidden = !data.backup.volumes?.length;
      fill(volumeBody, data.backup.volumes || [], (one) => one.name, ({ pvc, name, node, last_copy: copy, problem, ...one }) => make("tr", {},
        make("td", { class: "keep" }, pvc || name), make("td", { class: "keep" }, node),
        make("td", { class: "keep" }, copy ? new Date(copy.time).toLocaleString() : one.backup === "off" ? "off" : problem ? "none" : "none yet"),
        make("td", {}, copy ? (copy.crash_consistent ? "yes" : "no") : ""), make("td", { class: "keep" }, one.proved ? new Date(one.proved).toLocaleString() : ""),
        make("td", {}, problem ? [tone("warn", "needs attention"), make("div", { class: "soft" }, `The backup ${problem}`)] : "")));
      const rows = chosen.all.certificates ? data.certificates : data.certificates.slice(0, 30);
      fill(body, rows, (one) => one.what + one.ends, (one) => {
        const left = one.ends - data.now, kind = one.renewed || left > 30 * 86400 ? "ok" : left > 7 * 86400 ? "warn" : "bad";
        const life = make("div", { class: `span-line ${kind}` }, make("i", { width: `${Math.max(1, Math.min(100, (left / (365 * 86400)) * 100))}%` }));
        return make("tr", {}, make("td", {}, one.what), make("td", { class: "keep" }, day(one.ends)), make("td", { class: "middle" }, make("div", { class: "measure" }, life, make("span", { class: "number" }, left > 0 ? span(left) : "expired"))),
          make("td", { class: "soft keep" }, one.what.startsWith("token") ? "not renewed" : one.authority ? "manually, with kubeforge rotate" : one.renewed ? "its service" : "the machine"));
      });
      rest(more, "certificates", data.certificates.length - rows.length);
    }];
  },
};

const eventRow = (one) => make("tr", {}, make("td", { class: "number" }, ago(one.time)), make("td", { class: "keep" }, one.type === "Normal" ? one.reason : tone("warn", one.reason)),
  make("td", {}, `${one.kind} `, make("span", { class: "soft" }, one.namespace ? `${one.namespace}/` : ""), one.name), make("td", {}, one.text), make("td", { class: "number" }, one.count > 1 ? `${one.count}` : ""));

function diff(text) {
  return make("pre", {}, text.split("\n").map((line) => make("span", { class: line.startsWith("+") ? "added" : line.startsWith("-") ? "removed" : "" }, `${line}\n`)));
}

function search(label) {
  return make("input", { type: "search", id: "filter", placeholder: label, "aria-label": label, title: "Press / to search", value: chosen.text, oninput: (event) => { chosen.text = event.target.value; update(); } });
}

function rest(place, name, count) {
  fill(place, count > 0 ? [count] : [], String, () => make("button", { class: "plain", type: "button", onclick: () => { chosen.all[name] = true; update(); } }, `Show ${count} more`));
  place.hidden = count <= 0;
}

// -- why a pod waits

const PHRASES = [
  [/^node\(s\) had untolerated taint/, (node) => node.taints.filter((one) => !one.endsWith("PreferNoSchedule") && !one.startsWith("node.kubernetes.io/unschedulable")).map((one) => `taint ${one}`)],
  [/^Insufficient (\S+)$/, (node, match) => [`insufficient ${match[1] === "cpu" ? "CPU" : match[1]}`]],
  [/^node\(s\) were unschedulable/, () => ["cordoned"]],
  [/^node\(s\) didn't match Pod's node affinity/, () => ["does not match the pod's node selector or affinity"]],
  [/^(?:node\(s\) )?(.*)$/, (node, match) => [match[1]]],
];

function phrases(node, reasons) {
  return reasons.flatMap((reason) => {
    const [pattern, say] = PHRASES.find(([one]) => one.test(reason));
    return say(node, pattern.exec(reason));
  });
}

function waiting(pod) {
  const against = data.reasons.nodes[pod.uid];
  const nodes = against ? data.nodes.filter((one) => against[one.name]).map((one) => ({ name: one.name, has: one.has, asked: one.asked, why: phrases(one, against[one.name]) })) : [];
  nodes.sort((one, two) => one.why.length - two.why.length || two.has[0] - two.asked[0] - (one.has[0] - one.asked[0]));
  const all = chosen.all[pod.uid];
  return { pod: { uid: pod.uid, name: pod.name, namespace: pod.namespace, why: pod.why, created: pod.created, asks: pod.asks }, everywhere: data.reasons.everywhere[pod.uid] || "", nodes: all ? nodes : nodes.slice(0, 12), hidden: all ? 0 : Math.max(0, nodes.length - 12), counts: tally(nodes), total: nodes.length };
}

function tally(nodes) {
  const counts = new Map();
  for (const node of nodes) for (const text of new Set(node.why)) counts.set(text, (counts.get(text) || 0) + 1);
  return [...counts].sort((one, two) => two[1] - one[1]);
}

function picture({ pod, everywhere, nodes, hidden, counts, total }) {
  const wants = pod.asks[0] || pod.asks[1] ? `requests ${[pod.asks[0] && cores(pod.asks[0]), pod.asks[1] && bytes(pod.asks[1])].filter(Boolean).join(" and ")}` : "requests no CPU or memory";
  const room = (node, index, show) => {
    const free = node.has[index] - node.asked[index];
    return make("div", { class: "fit" }, fit(node.has[index], node.asked[index], pod.asks[index]), make("small", { class: free < pod.asks[index] ? "bad" : "" }, `${show(Math.max(free, 0))} free`));
  };
  const [view, body] = table([["Node"], ["CPU"], ["Memory"], ["Why the pod does not fit"]], `Nodes for ${pod.name}`);
  body.parentNode.classList.add("obstacles");
  body.append(...nodes.map((node) => make("tr", {}, make("td", { class: "keep" }, make("strong", {}, node.name)), make("td", {}, room(node, 0, cores)), make("td", {}, room(node, 1, bytes)),
    make("td", {}, node.why.length ? node.why.map((text) => make("span", { class: "chip" }, text)) : make("span", { class: "chip ok" }, "the pod would fit now")))));
  return make("section", { class: "panel waiting" }, make("h3", {}, make("span", { class: "soft" }, `${pod.namespace}/`), pod.name),
    make("p", {}, "has been pending for ", ago(pod.created), ` and ${wants}. `, everywhere || (nodes.length ? "" : pod.why || "The scheduler has not tried it yet.")),
    counts.length > 0 && total > 1 && make("p", {}, counts.map(([text, count]) => make("span", { class: "chip" }, `${count} of ${total}: ${text}`))),
    nodes.length > 0 && view,
    nodes.length > 0 && make("p", { class: "key" }, make("span", { class: "done" }, make("i"), "requested by other pods"), make("span", { class: "ok" }, make("i"), "this pod"), make("span", { class: "bad" }, make("i"), "exceeds allocatable")),
    hidden > 0 && make("button", { class: "plain", type: "button", onclick: () => { chosen.all[pod.uid] = true; update(); } }, `Show ${hidden} more nodes`));
}

// -- one pod

function open(uid) {
  opened = uid;
  details();
  if (!find("details").open) find("details").showModal();
}

function details() {
  const pod = data.pods.find((one) => one.uid === opened), dialog = find("details");
  if (!pod) { if (dialog.open) dialog.close(); return; }
  const events = data.events.filter((one) => one.kind === "Pod" && one.name === pod.name && one.namespace === pod.namespace);
  const mark = JSON.stringify([pod, events, data.reasons.nodes[uid(pod)]]);
  if (dialog.mark === mark) return;
  dialog.mark = mark;
  const [view, body] = table([["Last seen", "number"], ["Reason"], ["Message"]], `Events of ${pod.name}`);
  body.append(...events.map((one) => make("tr", {}, make("td", { class: "number" }, ago(one.time)), make("td", { class: "keep" }, one.type === "Normal" ? one.reason : tone("warn", one.reason)), make("td", {}, one.text))));
  const pairs = [["State", tone(pod.tone, pod.state)], ["Reason", pod.why], ["Node", pod.node || "not scheduled"], ["Ready", pod.ready], ["Restarts", `${pod.restarts}`], ["Age", ago(pod.created)],
    ["CPU", `${pod.uses ? `uses ${cores(pod.uses[0])}, ` : ""}requests ${cores(pod.asks[0])}`], ["Memory", `${pod.uses ? `uses ${bytes(pod.uses[1])}, ` : ""}requests ${bytes(pod.asks[1])}`], ["Images", pod.images.map((one) => make("div", {}, one))]];
  const had = dialog.contains(document.activeElement);
  dialog.replaceChildren(make("div", { class: "sheet" },
    make("header", {}, make("h2", { id: "details-title" }, make("span", { class: "soft" }, `${pod.namespace}/`), pod.name), make("button", { class: "close", type: "button", onclick: () => dialog.close() }, "Close")),
    make("dl", {}, pairs.filter(([, value]) => value !== "").map(([name, value]) => [make("dt", {}, name), make("dd", {}, value)]).flat()),
    !pod.node && make("section", {}, make("a", { href: "#pending", onclick: () => dialog.close() }, "Why this pod is not scheduled")),
    make("section", {}, make("h3", {}, "Events"), events.length ? view : make("p", { class: "soft" }, "None in the last hour.")),
    make("section", {}, make("h3", {}, "Inspect with kubectl"), make("pre", {}, `kubectl -n ${pod.namespace} describe pod ${pod.name}\nkubectl -n ${pod.namespace} logs ${pod.name} --all-containers`))));
  if (had) dialog.querySelector(".close").focus();
}

const uid = (pod) => pod.uid;

// -- the frame

let page = "", refresh = () => {};

// The page in the URL's fragment.
const requested = () => location.hash.slice(1);

function redraw() {
  const wanted = requested();
  page = draw[wanted] ? wanted : "overview";
  const [view, bring] = draw[page]();
  refresh = bring;
  find("main").replaceChildren(make("div", { id: "alarm" }), view);
  update();
}

function update() {
  if (!data) return;
  const troubled = data.attention.filter((one) => one.tone === "bad").length;
  const counts = { overview: [data.attention.length, troubled ? "bad" : "warn"], pending: [data.pods.filter((one) => !one.node && !one.finished).length, "warn"], inventory: [data.differences.length, "warn"] };
  fill(find("pages"), PAGES.map(([name, title]) => [name, title, name === page, counts[name] || [0]]), (one) => one[0], ([name, title, here, [count, kind]]) =>
    make("a", { href: `#${name}`, "aria-current": here ? "page" : undefined }, title, count > 0 && make("b", { class: kind }, `${count}`)));
  find("cluster").textContent = data.name;
  document.title = `${data.attention.length ? `(${data.attention.length}) ` : ""}${data.name} · KubeForge`;
  fill(find("alarm"), data.problem ? [data.problem] : [], String, (text) => make("p", { class: "alarm", role: "alert" }, `${text} The data below may be out of date.`));
  refresh();
  if (find("details").open) details();
}

// What is new, or null; it throws when nobody answers.
async function ask() {
  const answer = await fetch(`data?have=${data ? data.revision : 0}`);
  if (answer.status === 204) return null;
  if (!answer.ok) throw new Error(`${answer.status}`);
  const found = await answer.json();
  samples.push(...(await (await fetch(`load?after=${samples.length ? samples[samples.length - 1][0] : 0}`)).json()));
  return found;
}

let asking = false;

async function poll() {
  if (asking) return;
  asking = true;
  let found = null, ended = false;
  try {
    found = await ask();
  } catch {
    ended = true;
  }
  asking = false;
  find("state").replaceChildren(ended ? tone("warn", "`kubeforge dashboard` has stopped") : tone((found || data).problem ? "bad" : "ok", (found || data).problem ? "API unavailable" : "live"));
  if (found) {
    data = found;
    update();
  }
}

addEventListener("hashchange", () => { if (draw[requested()]) { chosen.text = ""; chosen.sort = ""; redraw(); find("main").focus({ preventScroll: true }); scrollTo(0, 0); } });
addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || find("details").open || /^(INPUT|SELECT|TEXTAREA)$/.test(event.target.tagName)) return;
  if (event.key === "/" && find("filter")) { event.preventDefault(); find("filter").focus(); }
  const number = Number(event.key);
  if (number >= 1 && number <= PAGES.length) location.hash = PAGES[number - 1][0];
});
setInterval(() => { for (const one of document.querySelectorAll("time[data-time]")) if (one.dataset.time > 0) one.textContent = span(Date.now() / 1000 - one.dataset.time); }, 5000);
setInterval(poll, POLL);
redraw();
poll();
