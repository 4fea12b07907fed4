// Elements. Data from a store always enters the page as text, never as markup.

const HANDLERS = ["onclick", "onkeydown", "onchange"];
const HOUR_MS = 3600000;

// Flattens a list of children, and leaves out the absent ones. That is why callers can write `condition && child`.
const present = (children) =>
  children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false);

// Creates an element. Children may be nested in arrays; null, undefined and false are left out.
export function h(tag, properties = {}, ...children) {
  const element = document.createElement(tag);
  element.append(...present(children));
  for (const [name, value] of Object.entries(properties)) {
    if (name in element && name !== "list") element[name] = value;
    else element.setAttribute(name, value);
  }
  return element;
}

export const fill = (parent, ...children) => parent.replaceChildren(...present(children));

// Like `fill`, but changes only what differs, so that an update keeps the focus, the selection and the scroll position.
export function patch(parent, ...children) {
  const nodes = present(children).map((child) => (child instanceof Node ? child : new Text(child)));
  nodes.forEach((node, index) => {
    const old = parent.childNodes[index];
    if (!old) parent.append(node);
    else if (old.nodeName !== node.nodeName) old.replaceWith(node);
    else if (node instanceof Element) update(old, node);
    else if (old.data !== node.data) old.data = node.data;
  });
  while (parent.childNodes.length > nodes.length) parent.lastChild.remove();
}

// Gives an element of the page the attributes, handlers and children of a new one.
function update(old, element) {
  for (const name of old.getAttributeNames()) {
    if (!element.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of element.attributes) {
    if (old.getAttribute(name) === value) continue;
    // The content security policy forbids setting the style as an attribute.
    if (name === "style") old.style.cssText = value;
    else old.setAttribute(name, value);
  }

  for (const name of HANDLERS) old[name] = element[name];
  if (old.type === "checkbox") old.checked = element.checked;
  patch(old, [...element.childNodes]);
}

export const panel = (title, ...children) =>
  h("section", { className: "panel" }, title && h("h2", {}, title), children);
export const note = (...children) => h("p", { className: "note" }, children);
export const empty = (...children) => h("p", { className: "nothing" }, children);
export const code = (text) => h("code", {}, text);
export const badge = (text, tone = "") => h("span", { className: `badge ${tone}` }, text);
export const button = (text, onclick, className = "") => h("button", { type: "button", onclick, className }, text);
export const input = (properties = {}) => h("input", { autocomplete: "off", spellcheck: false, ...properties });
export const checkbox = (label, properties) =>
  h("label", { className: "check" }, h("input", { type: "checkbox", ...properties }), label);

// An input for a time in UTC, by default an hour ago.
export function timeInput(value) {
  const hourAgo = new Date(Date.now() - HOUR_MS).toISOString().slice(0, 16);
  return input({ type: "datetime-local", step: 1, value: value || hourAgo });
}

// A control with a visible label. The label is also its accessible name, which would otherwise include a select's options.
export function field(label, control, className = "") {
  control.ariaLabel = label;
  return h("label", { className: `field ${className}` }, h("span", {}, label), control);
}

// `options` is a list of [value, text]. A `value` that is not among them selects the first.
export function select(options, { value, ...properties } = {}) {
  const element = h(
    "select",
    properties,
    options.map(([optionValue, text]) => h("option", { value: optionValue }, text)),
  );
  if (options.some(([optionValue]) => String(optionValue) === String(value))) element.value = value;
  return element;
}

// The heading of a screen. `parent` is the [title, link] of the list that it belongs to.
export function heading(title, parent, ...more) {
  const breadcrumb = parent && [h("a", { href: parent[1] }, parent[0]), h("span", { className: "slash" }, "/")];
  return h("div", { className: "heading" }, h("h1", {}, breadcrumb, title), more);
}

// The link to a screen, in the form that `Route` parses.
export function href(path, params = {}) {
  const parts = path.map((part) => encodeURIComponent(part.toWellFormed()));
  const query = Object.keys(params).length ? `?${new URLSearchParams(params)}` : "";
  return `#${parts.join("/")}${query}`;
}

export const link = (screen, name, ...rest) => h("a", { href: href([screen, name, ...rest]) }, name);

// A table. Each column is [title, value of a row, class of its cells]; a value is a string or an element.
export function table(columns, rows, onOpen) {
  const titles = columns.map(([title, , kind = ""]) => h("th", { className: kind, scope: "col" }, title));
  const head = h("thead", {}, h("tr", {}, titles));
  const body = h(
    "tbody",
    {},
    rows.map((row) => tableRow(columns, row, onOpen)),
  );
  return h("div", { className: "scroll" }, h("table", {}, head, body));
}

export function tableRow(columns, row, onOpen) {
  function open(event) {
    const isSelecting = event.type === "click" && !getSelection().isCollapsed;
    const isOtherKey = (event.key ?? "Enter") !== "Enter";
    if (isOtherKey || isSelecting || event.target.closest("a, button, input")) return;
    event.preventDefault();
    onOpen(row);
  }

  const cells = columns.map(([, value, kind = ""]) => h("td", { className: kind }, value(row) ?? "–"));
  return h("tr", onOpen ? { tabIndex: 0, onclick: open, onkeydown: open } : {}, cells);
}

// Labeled values; those that are null are left out.
export function tiles(values, className = "tiles") {
  const known = Object.entries(values).filter(([, value]) => value !== null && value !== undefined);
  const items = known.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value)));
  return h("dl", { className }, items);
}

// A horizontal bar that covers the fractions `from` to `to` of its track.
export function bar(from, to, color = "var(--series-1)") {
  const style = `margin-left: ${from * 100}%; width: ${(to - from) * 100}%; background: ${color}`;
  return h("span", { className: "track" }, h("span", { style }));
}
