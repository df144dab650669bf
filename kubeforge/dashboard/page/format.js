// Formats numbers and times. Times are Unix times in seconds.

const decimal = (value) => `${value >= 10 ? Math.round(value) : Math.round(value * 10) / 10}`;

export const now = () => Date.now() / 1000;
export const sum = (items, get) => items.reduce((total, item) => total + get(item), 0);
export const share = (part, whole) => `${whole ? Math.round((part / whole) * 100) : 0} %`;
export const plural = (count, noun) => `${count} ${noun}${count === 1 ? "" : "s"}`;
export const list = (items) => new Intl.ListFormat("en-GB").format(items);

export function cores(value) {
  if (value > 0 && value < 1) return `${Math.round(value * 1000)} m`;
  return `${decimal(value)} ${decimal(value) === "1" ? "core" : "cores"}`;
}

export function bytes(value) {
  for (const unit of ["B", "KiB", "MiB", "GiB"]) {
    if (value < 1000) return `${decimal(value)} ${unit}`;
    value /= 1024;
  }
  return `${decimal(value)} TiB`;
}

// `index` is the resource's place in the pairs `has`, `asked`, `asks` and `uses`.
export const RESOURCES = [
  { index: 0, kind: "cpu", title: "CPU", noun: "CPU", show: cores, unit: 1 },
  { index: 1, kind: "memory", title: "Memory", noun: "memory", show: bytes, unit: 2 ** 30 },
];

export function duration(seconds) {
  const size = Math.abs(seconds);
  if (size >= 2 * 86400) return `${Math.floor(size / 86400)} d`;
  if (size >= 2 * 3600) return `${Math.floor(size / 3600)} h`;
  return size >= 60 ? `${Math.floor(size / 60)} min` : `${Math.floor(size)} s`;
}

function formatter(options) {
  const format = new Intl.DateTimeFormat([], options);
  return (time) => format.format(time * 1000);
}

export const clock = formatter({ timeStyle: "short" });
export const day = formatter({ dateStyle: "medium" });
export const exact = formatter({ dateStyle: "medium", timeStyle: "medium" });
const timeOfDay = formatter({ timeStyle: "medium" });
export const moment = (time) => (day(time) === day(now()) ? timeOfDay(time) : exact(time));
