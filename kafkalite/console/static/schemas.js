// The subjects of the schema registry, their versions, and the difference between two of them.
import { copyButton } from "./dialog.js";
import { badge, code, empty, field, fill, h, heading, link, note, panel, select } from "./dom.js";
import { count, plural } from "./format.js";
import { highlight } from "./highlight.js";
import { listing } from "./listing.js";

const CONTEXT_LINES = 20;
const MAX_COLORED_CHARACTERS = 50000;

export function show(container, route) {
  const subject = route.path[1];
  if (subject) {
    container.append(heading(subject, ["Schemas", "#schemas"]), subjectPanel(route, subject, null, ""));
    return;
  }

  const list = listing(route, "subjects", {
    searchLabel: "Find a subject",
    columns: () => [
      ["Subject", (row) => link("schemas", row.subject), "name", "subject"],
      ["Type", (row) => badge(row.type), "", "type"],
      ["Compatibility", (row) => row.compatibility ?? "default", "wide", "compatibility"],
      ["Versions", (row) => count(row.versions), "number", "versions"],
      ["Latest id", (row) => String(row.id), "number wide", "id"],
    ],
    onOpen: (row) => route.go(["schemas", row.subject]),
    nothing: () => ["There are no schemas. A schema registry keeps them in the topic ", code("_schemas"), "."],
  });
  container.append(heading("Schemas"), panel(null, list));
}

// The tab of a topic.
export function showSchemasOf(container, route, topic) {
  function panelOf({ subject }) {
    const prefix = subject.endsWith("-key") ? "key_" : "";
    return subjectPanel(route, subject, link("schemas", subject), prefix);
  }

  function draw({ rows }) {
    if (rows.length) {
      fill(container, rows.map(panelOf));
    } else {
      fill(
        container,
        panel(null, empty("The registry has no subject ", code(`${topic}-value`), " or ", code(`${topic}-key`), ".")),
      );
    }
  }

  route.poll("subjects", () => ({ topic }), draw, { repeats: false });
}

// `prefix` tells the parameters of two panels on one screen apart.
function subjectPanel(route, subject, title, prefix) {
  const controls = h("div", { className: "fields" });
  const body = h("div");
  const chosen = (name) => parseInt(route.get(prefix + name), 10) || null;
  const args = () => ({ subject, version: chosen("version"), base: chosen("base") });
  const reload = route.poll("subject", args, draw, { repeats: false });

  function chooseOnChange(name) {
    return (event) => {
      route.set({ [prefix + name]: event.target.value });
      reload();
    };
  }

  function draw(result) {
    drawControls(result);
    drawSchema(result);
  }

  function drawControls(result) {
    const versions = result.numbers
      .toReversed()
      .map((number, index) => [number, index ? String(number) : `${number} (latest)`]);
    const bases = [["", "nothing"], ...versions.filter(([number]) => number !== result.version)];
    const version = select(versions, { value: result.version, onchange: chooseOnChange("version") });
    const base = select(bases, { value: chosen("base"), onchange: chooseOnChange("base") });
    const details = [
      badge(result.type),
      badge(`id ${result.id}`, "neutral"),
      result.compatibility && badge(result.compatibility, "neutral"),
      copyButton("Copy the schema", () => result.schema),
    ];

    // The controls are replaced, so the focus has to move to the new one with the same label.
    const focused = controls.querySelector(":focus")?.ariaLabel;
    fill(
      controls,
      field("Version", version, "narrow"),
      versions.length > 1 && field("Compare with", base, "narrow"),
      h("div", { className: "buttons broad end" }, details),
    );
    [...controls.querySelectorAll("select")].find((control) => control.ariaLabel === focused)?.focus();
  }

  function drawSchema(result) {
    const base = chosen("base");
    let summary = null;
    if (base && base !== result.version) {
      const changed = (sign) => result.lines.filter(([lineSign]) => lineSign === sign).length;
      const changes = `${plural(changed("+"), "line")} added, ${count(changed("-"))} removed`;
      summary = note(`From version ${base} to ${result.version}: ${changes}.`);
    }
    fill(
      body,
      summary,
      h("pre", { className: "diff", tabIndex: 0 }, linesOf(result)),
      result.is_truncated && note("The schema is too large to show and compare in full. Copy it to see all of it."),
    );
  }

  return panel(title, controls, body);
}

// In a diff, long runs of unchanged lines are left out.
function linesOf({ lines, type }) {
  const isChanged = ([sign]) => sign !== " ";
  const isDiff = lines.some(isChanged);
  const characters = lines.reduce((sum, [, text]) => sum + text.length, 0);
  const isColored = type !== "PROTOBUF" && characters < MAX_COLORED_CHARACTERS;

  function isShown(index) {
    if (!isDiff) return true;
    const context = lines.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1);
    return context.some(isChanged);
  }

  return lines.map(([sign, text], index) => {
    if (isShown(index)) return h({ "+": "ins", "-": "del" }[sign] ?? "span", {}, highlight(text, isColored), "\n");
    const startsOmission = index === 0 || isShown(index - 1);
    return startsOmission && h("span", { className: "null" }, "⋯\n");
  });
}
