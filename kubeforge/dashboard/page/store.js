// Fetches the data from `kubeforge dashboard`, and knows which parts of it are not current.

import { now } from "./format.js";

const SILENCE_SECONDS = 6;
const SILENCE = "`kubeforge dashboard` does not respond.";
const TIMEOUT_MILLISECONDS = 60_000;
const SAMPLE_SECONDS_KEPT = 6 * 3600;

export let data = null;
export let samples = [];
// The response to the last query for Events, with that `query`.
export let events = null;

let respondedAt = now(), requestedAt = 0, failure = "", isOutdated = false;

// Why the whole page is out of date, or null.
export function outage() {
  // A hidden tab rarely asks, so only a request that is waiting counts against the server.
  const isSilent = requestedAt && now() - requestedAt > 1 && now() - respondedAt > SILENCE_SECONDS;
  const reason = failure || (isSilent ? SILENCE : "");
  return reason ? { state: "stale", since: respondedAt, subjects: ["everything on this page"], reason } : null;
}

export const gaps = () => (outage() ? [outage()] : []).concat(data?.gaps ?? []);
export const isCurrent = (...sources) =>
  !outage() && !data.gaps.some((gap) => sources.some((source) => gap.sources.includes(source)));
// Whether a source has ever been read. Otherwise an empty list of its objects means nothing.
export const isKnown = (source) => !data.gaps.some((gap) => !gap.read && gap.sources.includes(source));

class Rejected extends Error {}

async function request(path, method = "GET") {
  const response = await fetch(path, { method, signal: AbortSignal.timeout(TIMEOUT_MILLISECONDS) });
  if (response.status === 404) throw new Rejected("`kubeforge dashboard` was restarted. Open the URL that it printed.");
  if (!response.ok) throw new Rejected(`\`kubeforge dashboard\` responds with error ${response.status}. See its output.`);
  return response.status === 200 ? response.json() : null;
}

async function fetchChanges(eventQuery) {
  const changed = await request(`data?have=${data?.revision ?? 0}`);
  const added = changed ? await request(`load?after=${samples.at(-1)?.[0] ?? 0}`) : [];
  const query = eventQuery();
  if (!query) events = null;
  else if (changed || events?.query !== query) events = { query, ...(await request(`events?${query}`)) };
  data = changed ?? data;
  if (added.length) samples = [...samples, ...added].filter(([time]) => time > data.now - SAMPLE_SECONDS_KEPT);
}

// Fetches what has changed, one request at a time. `eventQuery` returns the Events that the page needs.
export async function refresh(eventQuery) {
  isOutdated = true;
  if (requestedAt) return;
  while (isOutdated) {
    [isOutdated, requestedAt] = [false, now()];
    try {
      await fetchChanges(eventQuery);
      [respondedAt, failure] = [now(), ""];
    } catch (error) {
      if (error instanceof Rejected) failure = error.message;
      else if (error.name === "TimeoutError") failure = SILENCE;
      else failure = "`kubeforge dashboard` has stopped, or the connection to it is lost.";
    }
    requestedAt = 0;
    dispatchEvent(new Event("fetched"));
  }
}

export async function startComparison() {
  await request("compare", "POST").catch(() => {}); // The next refresh reports the outage.
  dispatchEvent(new Event("refresh"));
}

// The total usage of the nodes over time, as [time, value].
export const clusterUsage = (index) =>
  samples.map(([time, nodes]) => [time, Object.values(nodes).reduce((total, uses) => total + uses[index], 0)]);
