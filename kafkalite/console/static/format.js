// Numbers, sizes, times and durations as text. An unknown value stays null.

const numberFormat = new Intl.NumberFormat("en");
export const isUnknown = (value) => value === null || value === undefined;

export const count = (value) => (isUnknown(value) ? null : numberFormat.format(Math.round(value)));
export const rate = (value) => (value > 0 && value < 10 ? value.toFixed(1) : count(value));
export const plural = (value, noun, nouns = `${noun}s`) => `${count(value)} ${value === 1 ? noun : nouns}`;

export function size(bytes) {
  if (isUnknown(bytes)) return null;
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let unit = 0;
  while (bytes >= 1024 && unit < units.length - 1) {
    bytes /= 1024;
    unit += 1;
  }
  return `${unit ? bytes.toFixed(1) : Math.round(bytes)} ${units[unit]}`;
}

export function duration(milliseconds) {
  const units = [
    ["day", 86400000],
    ["hour", 3600000],
    ["minute", 60000],
    ["second", 1000],
    ["ms", 1],
  ];
  const [name, length] = units.find(([, unitMs]) => milliseconds >= unitMs) ?? units.at(-1);
  const number = Math.round((milliseconds / length) * 10) / 10;
  const suffix = number === 1 || name === "ms" ? "" : "s";
  return `${numberFormat.format(number)} ${name}${suffix}`;
}

export function formatTime(milliseconds) {
  const time = new Date(milliseconds);
  if (Number.isNaN(time.getTime())) return String(milliseconds);
  return time.toISOString().replace("T", " ").replace("Z", "");
}

// The first names of a list that has `total` names.
export function names(listed, total = listed.length) {
  const shown = listed.slice(0, 10);
  return shown.join(", ") + (total > shown.length ? ` and ${count(total - shown.length)} more` : "");
}
