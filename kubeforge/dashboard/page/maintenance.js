// Backups and certificates.

import { make } from "./dom.js";
import { day, duration, exact, list, now } from "./format.js";
import { filterInput, lastMachineCheck, matcher, panel, showMore, soft, table, tone, toolbar, words } from "./parts.js";
import { limit } from "./route.js";
import { data, isCurrent, isKnown } from "./store.js";

const STEP = 30, DAY = 86400;
const when = (timestamp) => exact(Date.parse(timestamp) / 1000);
const unreadMachines = () => Object.keys(data.machines).filter((name) => data.machines[name].problem);

function backups() {
  const { time, operator, file, failed, reason, schedule, problems = [], warnings = [], proofs = [] } = data.backup;
  const isComplete = isCurrent("machines", "records") && !warnings.length && !unreadMachines().length;
  const missing = (text) => (isComplete ? text : "unknown");
  const proof = (item) => make("div", {},
    tone({ passed: "ok", failed: "bad" }[item.outcome] ?? "warn", item.time ? `${item.outcome} ${when(item.time)}` : "not proved yet"),
    soft([item.file, item.detail].filter(Boolean).join(": ")));
  const pairs = [
    ["Last", time ? [tone(problems.length ? "bad" : "ok", when(time)), soft(`${file}, by ${operator}`)] : tone("warn", missing("no backup recorded"))],
    ["Failed", failed && tone("bad", `${when(failed)}: ${reason}`)],
    ["Problems", problems.length > 0 && problems.map((text) => make("div", {}, tone("bad", words(text))))],
    ["Warnings", warnings.length > 0 && warnings.map((text) => make("div", {}, tone("warn", words(text))))],
    ["Proofs", proofs.length ? proofs.map(proof) : missing("none")],
    ["Schedule", schedule || words("off; remove `backup.schedule` from the inventory for nightly backups")],
  ];
  return panel({ title: "Backups", sources: ["machines", "records"] },
    make("dl", {}, pairs.filter(([, value]) => value).map(([name, value]) => [make("dt", {}, name), make("dd", {}, value)])));
}

const VOLUME_COLUMNS = [
  { title: "PVC", kind: "name", cell: (volume) => volume.pvc || volume.name },
  { title: "Node", kind: "text", cell: (volume) => volume.node },
  { title: "Last copy", kind: "text", cell: (volume) => (volume.last_copy ? when(volume.last_copy.time) : volume.backup === "off" ? "off" : volume.problem ? "none" : "none yet") },
  { title: "Crash-consistent", cell: (volume) => volume.last_copy && (volume.last_copy.crash_consistent ? "yes" : "no") },
  { title: "Last proved", kind: "text", cell: (volume) => volume.proved && when(volume.proved) },
  { title: "Problem", kind: "text", cell: (volume) => volume.problem && [tone("warn", "needs attention"), soft(`The backup ${volume.problem}`)] },
];

function urgency({ ends, renewed }) {
  const left = ends - now();
  return left < 0 ? "bad" : renewed || left > 30 * DAY ? "ok" : left > 7 * DAY ? "warn" : "bad";
}

function timeLeft(certificate) {
  const left = certificate.ends - now(), width = `${Math.max(1, Math.min(100, (left / (365 * DAY)) * 100))}%`;
  return make("div", { class: "measure" }, make("div", { class: `span-line ${urgency(certificate)}` }, make("i", { width })),
    make("span", { class: "number" }, left > 0 ? duration(left) : "expired"));
}

function renewal({ what, authority, renewed }) {
  if (what.startsWith("token")) return "not renewed";
  return authority ? "manually, with kubeforge rotate" : renewed ? "its service" : "the machine";
}

const CERTIFICATE_COLUMNS = [
  { title: "Certificate", kind: "name", cell: (certificate) => certificate.what },
  { title: "Expires", kind: "keep", cell: (certificate) => day(certificate.ends) },
  { title: "Time left", cell: timeLeft },
  { title: "Renewed by", cell: (certificate) => soft(renewal(certificate)) },
];

export function maintenance() {
  if (!data.has_inventory) return panel({ key: "none" }, soft(words("Backups and certificates are not checked with `--kubeconfig`, because they need the inventory.")));
  const matches = matcher();
  // What needs attention comes first, so that it is never behind "Show more".
  const volumes = (data.backup.volumes ?? []).filter((volume) => matches(`${volume.pvc} ${volume.name} ${volume.node}`))
    .sort((left, right) => !left.problem - !right.problem);
  const certificates = data.certificates.filter((certificate) => matches(certificate.what))
    .sort((left, right) => (urgency(left) === "ok") - (urgency(right) === "ok"));
  const unread = unreadMachines();
  return [
    backups(),
    toolbar(filterInput("Filter volumes and certificates")),
    volumes.length > 0 && panel({ key: "volumes", kind: "table", sources: ["machines"] },
      table("Volume backups", "", VOLUME_COLUMNS, volumes.slice(0, limit("volumes", STEP)), (volume) => volume.name),
      showMore("volumes", STEP, volumes.length)),
    panel({ key: "certificates", kind: "table", sources: ["machines", "records"] },
      (unread.length > 0 || !isKnown("machines")) && make("p", { class: "more" }, tone("warn", `The certificates of ${list(unread) || "the machines"} have not been read.`)),
      table("Certificates", "", CERTIFICATE_COLUMNS, certificates.slice(0, limit("limit", STEP)), (certificate) => certificate.what),
      showMore("limit", STEP, certificates.length)),
    lastMachineCheck(),
  ];
}
