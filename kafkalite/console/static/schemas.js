// The subjects of the schema registry, their versions, and the difference between two of them.
import { copyButton } from "./dialog.js";
import { badge, code, empty, field, fill, h, heading, link, note, panel, select } from "./dom.js";
import { count, plural } from "./format.js";
import { highlight } from "./highlight.js";
import { listing } from "./listing.js";

const CONTEXT_LINES = 20;
const MAX_COLORED_CHARACTERS = 50000;

export function show(container, route) {
  if (route.path[1]) return container.append(heading(route.path[1], ["Schemas", "#schemas"]), subjectPanel(route, route.path[1], null, ""));
  return container.append(heading("Schemas"), panel(null, listing(route, "subjects", {
    searchLabel: "Find a subject",
    columns: () => [
      ["Subject", (one) => link("schemas", one.subject), "name", "subject"],
      ["Type", (one) => badge(one.type), "", "type"],
      ["Compatibility", (one) => one.compatibility ?? "default", "wide", "compatibility"],
      ["Versions", (one) => count(one.versions), "number", "versions"],
      ["Latest id", (one) => String(one.id), "number wide", "id"],
    ],
    onOpen: (one) => route.go(["schemas", one.subject]),
    nothing: () => ["There are no schemas. A schema registry keeps them in the topic ", code("_schemas"), "."],
  })));
}

// The tab of a topic.
export function showSchemasOf(container, route, topic) {
  route.poll("subjects", () => ({ topic }), ({ rows }) => fill(container, rows.length
    ? rows.map(({ subject }) => subjectPanel(route, subject, link("schemas", subject), subject.endsWith("-key") ? "key_" : ""))
    : panel(null, empty("The registry has no subject ", code(`${topic}-value`), " or ", code(`${topic}-key`), "."))), { repeats: false });
}

// `prefix` tells the parameters of two panels on one screen apart.
function subjectPanel(route, subject, title, prefix) {
  const [controls, body] = [h("div", { className: "fields" }), h("div")];
  const chosen = (name) => parseInt(route.get(prefix + name), 10) || null;
  const reload = route.poll("subject", () => ({ subject, version: chosen("version"), base: chosen("base") }), (result) => {
    const focused = controls.querySelector(":focus")?.ariaLabel;
    const numbers = result.numbers.toReversed().map((number, index) => [number, index ? String(number) : `${number} (latest)`]);
    const choose = (name) => (event) => {
      route.set({ [prefix + name]: event.target.value });
      reload();
    };
    fill(controls,
      field("Version", select(numbers, { value: result.version, onchange: choose("version") }), "narrow"),
      numbers.length > 1 && field("Compare with", select([["", "nothing"], ...numbers.filter(([number]) => number !== result.version)], { value: chosen("base"), onchange: choose("base") }), "narrow"),
      h("div", { className: "buttons broad end" }, badge(result.type), badge(`id ${result.id}`, "neutral"), result.compatibility && badge(result.compatibility, "neutral"), copyButton("Copy the schema", () => result.schema)));
    [...controls.querySelectorAll("select")].find((one) => one.ariaLabel === focused)?.focus();
    const changed = (sign) => result.lines.filter(([each]) => each === sign).length;
    fill(body,
      chosen("base") && chosen("base") !== result.version && note(`From version ${chosen("base")} to ${result.version}: ${plural(changed("+"), "line")} added, ${count(changed("-"))} removed.`),
      h("pre", { className: "diff", tabIndex: 0 }, linesOf(result)),
      result.is_truncated && note("The schema is too large to show and compare in full. Copy it to see all of it."));
  }, { repeats: false });
  return panel(title, controls, body);
}

// In a diff, long runs of unchanged lines are left out.
function linesOf({ lines, type }) {
  const isDiff = lines.some(([sign]) => sign !== " ");
  const isColored = type !== "PROTOBUF" && lines.reduce((sum, [, text]) => sum + text.length, 0) < MAX_COLORED_CHARACTERS;
  const isShown = (index) => !isDiff || lines.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1).some(([sign]) => sign !== " ");
  return lines.map(([sign, text], index) => {
    if (isShown(index)) return h({ "+": "ins", "-": "del" }[sign] ?? "span", {}, highlight(text, isColored), "\n");
    return (!index || isShown(index - 1)) && h("span", { className: "null" }, "⋯\n");
  });
}
