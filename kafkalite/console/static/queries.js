// Persistent queries, with their lag and errors.
import { request } from "./api.js";
import { ask, copyButton, facts, notify, openDialog } from "./dialog.js";
import { badge, code, h, heading, link, note, panel, tiles } from "./dom.js";
import { count } from "./format.js";
import { listing, outageAlert } from "./listing.js";

const statusBadge = ({ status }) =>
  badge(status === "new" ? "not started" : status, { failed: "bad", new: "neutral" }[status]);

export function show(container, route) {
  const list = listing(route, "queries", {
    searchLabel: "Find a query",
    columns: () => [
      ["Query", (query) => [h("b", {}, query.name), h("span", { className: "error" }, query.error)], "name", "name"],
      ["Status", statusBadge, "", "status"],
      ["Source", (query) => link("topics", query.source), "name wide", "source"],
      ["Target", (query) => link("topics", query.target), "name wide", "target"],
      ["Lag", (query) => count(query.lag) ?? "no source", "number", "lag"],
      ["Read", (query) => count(query.read), "number wide", "read"],
      ["Written", (query) => count(query.written), "number wide", "written"],
      ["Failed", (query) => count(query.failed), "number wide", "failed"],
    ],
    onOpen: (query) => open(route, query),
    nothing: () => [
      "There are no persistent queries. ",
      code("CREATE STREAM … AS"),
      " and ",
      code("CREATE TABLE … AS"),
      " create them.",
    ],
  });
  const footnote = note(
    "Queries advance only while ",
    code("kafkalite sql STORE --run"),
    " or ",
    code("kafkalite serve --sql"),
    " is running. Select one to see its SQL.",
  );
  container.append(heading("Persistent queries"), outageAlert(route), panel(null, list, footnote));
}

function open(route, query) {
  const capitalized = (name) => name[0].toUpperCase() + name.slice(1);
  const counts = ["lag", "read", "written", "late", "failed", "invalid"].map((name) => [
    capitalized(name),
    count(query[name]),
  ]);

  async function dropAndClose() {
    if (await drop(route, query)) dialog.close();
  }

  const dialog = openDialog(
    query.name,
    "large",
    tiles(
      {
        Status: statusBadge(query),
        Source: link("topics", query.source),
        Target: link("topics", query.target),
        ...Object.fromEntries(counts),
      },
      "facts",
    ),
    query.error && h("p", { className: "alert" }, query.error),
    h(
      "h3",
      {},
      "SQL",
      h(
        "span",
        { className: "last" },
        copyButton("Copy the SQL", () => query.sql),
      ),
    ),
    h("pre", { tabIndex: 0 }, query.sql),
    route.about.write &&
      h(
        "div",
        { className: "buttons end" },
        h("button", { className: "danger quiet", onclick: dropAndClose }, "Drop query"),
      ),
  );
}

function drop(route, { name, target, sql }) {
  return ask({
    title: `Drop the query ${name}?`,
    action: "Drop query",
    isDestructive: true,
    body: facts("This stops the query, and deletes its state and its offsets.", [
      "The topic ",
      code(target),
      " keeps its records.",
    ]),
    async submit() {
      await request("drop_query", { name, sql });
      notify(`Dropped the query ${name}.`);
      route.refresh();
    },
  });
}
