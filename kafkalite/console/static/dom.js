// Elements, formatting and requests. Data from a store always enters the page as text, never as markup.

export function h(tag, properties = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(properties)) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (name in element && name !== "list") element[name] = value;
    else element.setAttribute(name, value);
  }
  element.append(...children.flat().filter((child) => child !== null && child !== undefined));
  return element;
}

export const panel = (title, ...children) => h("section", { className: "panel" }, h("h2", {}, title), ...children);

export const field = (label, control) => h("label", {}, h("span", {}, label), control);

export const select = (options, properties = {}) =>
  h("select", properties, Object.entries(options).map(([value, text]) => h("option", { value }, text)));

// A table. Each column is [title, value of a row, class of its cells]; a value is a string or an element.
export function table(columns, rows, onOpen) {
  const open = (row, event) => event.key === undefined || event.key === "Enter" ? onOpen(row, event) : undefined;
  const body = rows.map((row) =>
    h("tr", onOpen ? { tabIndex: 0, onclick: (event) => open(row, event), onkeydown: (event) => open(row, event) } : {},
      columns.map(([, value, kind = ""]) => h("td", { className: kind }, value(row) ?? "–"))));
  return h("div", { className: "scroll" }, h("table", {},
    h("thead", {}, h("tr", {}, columns.map(([title, , kind = ""]) => h("th", { className: kind, scope: "col" }, title)))),
    h("tbody", {}, body)));
}

export function tiles(values) {
  return h("dl", { className: "tiles" },
    Object.entries(values).filter(([, value]) => value !== null).map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))));
}

const numberFormat = new Intl.NumberFormat("en");
export const count = (value) => (value === null || value === undefined ? null : numberFormat.format(Math.round(value)));

export function size(bytes) {
  if (bytes === null || bytes === undefined) return null;
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let unit = 0;
  while (bytes >= 1024 && unit < units.length - 1) [bytes, unit] = [bytes / 1024, unit + 1];
  return `${unit && bytes < 100 ? bytes.toFixed(1) : Math.round(bytes)} ${units[unit]}`;
}

export function formatTime(milliseconds) {
  const time = new Date(milliseconds);
  return Number.isNaN(time.getTime()) ? String(milliseconds) : time.toISOString().replace("T", " ").replace("Z", "");
}

export const UNREACHABLE = "The console is not responding. Is `kafkalite console` still running?";

const apiUrl = (path, params) => `/api/${path}?${new URLSearchParams(params)}`;
export const valueUrl = (params) => apiUrl("value", params);

export async function request(path, params = {}, body = undefined) {
  const options = body === undefined ? {} : { method: "POST", body: JSON.stringify(body), headers: { "content-type": "application/json" } };
  let response;
  try {
    response = await fetch(apiUrl(path, params), options);
  } catch {
    throw new Error(UNREACHABLE);
  }
  const text = await response.text();
  if (response.ok) return JSON.parse(text);
  let message = text;
  try {
    message = JSON.parse(text).error;
  } catch { /* plain text, shown as it is */ }
  throw new Error(message);
}

// Opens an event stream; returns a function that closes it. `onEnd` is called if the connection breaks. Unless it returns
// true, the stream does not reconnect.
export function listen(path, params, onEvent, onEnd) {
  const source = new EventSource(apiUrl(path, params));
  source.onmessage = (event) => onEvent(JSON.parse(event.data));
  source.onerror = () => {
    if (!onEnd()) source.close();
  };
  return () => source.close();
}
