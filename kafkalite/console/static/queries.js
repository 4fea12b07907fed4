// Persistent queries, with their lag and errors.
import { request } from "./api.js";
import { ask, copyButton, facts, notify, openDialog } from "./dialog.js";
import { badge, code, h, heading, link, note, panel, tiles } from "./dom.js";
import { count } from "./format.js";
import { listing } from "./listing.js";

const statusBadge = ({ status }) => badge(status === "new" ? "not started" : status, { failed: "bad", new: "neutral" }[status]);

export function show(container, route) {
  container.append(heading("Persistent queries"), panel(null, listing(route, "queries", {
    searchLabel: "Find a query",
    columns: () => [
      ["Query", (one) => [h("b", {}, one.name), h("span", { className: "error" }, one.error)], "name", "name"],
      ["Status", statusBadge, "", "status"],
      ["Source", (one) => link("topics", one.source), "name wide", "source"],
      ["Target", (one) => link("topics", one.target), "name wide", "target"],
      ["Lag", (one) => count(one.lag) ?? "no source", "number", "lag"],
      ["Read", (one) => count(one.read), "number wide", "read"],
      ["Written", (one) => count(one.written), "number wide", "written"],
      ["Failed", (one) => count(one.failed), "number wide", "failed"],
    ],
    onOpen: (one) => open(route, one),
    nothing: () => ["There are no persistent queries. ", code("CREATE STREAM … AS"), " and ", code("CREATE TABLE … AS"), " create them."],
  }), note("Queries advance only while ", code("kafkalite sql STORE --run"), " or ", code("kafkalite serve --sql"), " is running. Select one to see its SQL.")));
}

function open(route, query) {
  const counts = ["lag", "read", "written", "late", "failed", "invalid"].map((name) => [name[0].toUpperCase() + name.slice(1), count(query[name])]);
  const dialog = openDialog(query.name, "large",
    tiles({ Status: statusBadge(query), Source: link("topics", query.source), Target: link("topics", query.target), ...Object.fromEntries(counts) }, "facts"),
    query.error && h("p", { className: "alert" }, query.error),
    h("h3", {}, "SQL", h("span", { className: "last" }, copyButton("Copy the SQL", () => query.sql))), h("pre", { tabIndex: 0 }, query.sql),
    route.about.write && h("div", { className: "buttons end" }, h("button", { className: "danger quiet", onclick: async () => await drop(route, query) && dialog.close() }, "Drop query")));
}

function drop(route, { name, target, sql }) {
  return ask({
    title: `Drop the query ${name}?`,
    action: "Drop query",
    isDestructive: true,
    body: facts("This stops the query, and deletes its state and its offsets.", ["The topic ", code(target), " keeps its records."]),
    async submit() {
      await request("drop_query", { name, sql });
      notify(`Dropped the query ${name}.`);
      route.refresh();
    },
  });
}
