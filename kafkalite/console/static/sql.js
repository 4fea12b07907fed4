// SQL: the tables and their columns, an editor, and the result as a table and as a plot.
import { request, stream } from "./api.js";
import { ask } from "./dialog.js";
import { button, empty, fill, h, heading, input, note, panel, patch, table } from "./dom.js";
import { count, plural } from "./format.js";
import { Plot } from "./plot.js";
import { showError } from "./route.js";

const MAX_ROWS = 1000;
const MAX_CELLS = 4000; // the table grows by this many at a time
const MIN_REDRAW_MS = 100;
let lastQuery = ""; // the query, kept while other screens are shown

const quoted = (name) => `"${name.replaceAll('"', '""')}"`;

// Each query runs in a new process. One that has been started in advance responds at once.
const prepare = () => request("prepare_sql").catch(showError);

async function* execute(args, signal) {
  try {
    yield* stream("sql", args, signal);
  } finally {
    prepare();
  }
}

export function show(container, route) {
  // A query in the URL is never run by itself, since a link may come from anyone.
  const editor = h("textarea", {
    rows: 5,
    spellcheck: false,
    ariaLabel: "Query",
    value: route.get("query", lastQuery),
    oninput: () => {
      lastQuery = editor.value;
    },
    onkeydown: (event) => {
      if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) submit(event);
    },
  });
  const start = h("button", { className: "main" }, "Run");
  const stop = h("button", { type: "button", hidden: true, onclick: () => halt("Stopped. ") }, "Stop");
  const status = h("span", { className: "note", role: "status" }, "Press Ctrl+Enter to run.");
  const examples = h("p", { className: "chips" });
  const problem = h("pre", { className: "alert", role: "alert", hidden: true });
  const plot = new Plot(route);
  const rowsPanel = h("section", { className: "panel result", hidden: true });
  const tables = tableList(route, editor, (name) => {
    const offered = examplesFor(name);
    editor.value ||= offered.Records;
    patch(
      examples,
      Object.entries(offered).map(([title, text]) =>
        button(title, () => {
          editor.value = text;
          editor.focus();
        }),
      ),
    );
  });
  const form = h(
    "form",
    { className: "stack", onsubmit: submit },
    editor,
    h("div", { className: "buttons" }, start, stop, status),
    problem,
  );
  const main = h("div", {}, panel(null, examples, form), plot.element, rowsPanel);
  container.append(heading("SQL"), h("div", { className: "workspace" }, tables, main));
  prepare();

  let controller = new AbortController();
  let result = null;
  let timer = null;
  let redrawMs = MIN_REDRAW_MS;
  route.signal.addEventListener("abort", () => {
    controller.abort();
    clearTimeout(timer);
  });

  function submit(event) {
    event.preventDefault();
    const query = editor.value;
    lastQuery = query;
    // The columns that were chosen for the plot apply only to the query that they were chosen for.
    route.set(query === route.get("query") ? {} : { query, x: "", y: "", series: "" });
    run(query, false);
  }

  async function run(query, isConfirmed) {
    controller.abort();
    controller = new AbortController();
    const { signal } = controller;
    result = {
      columns: [],
      kinds: [],
      warnings: [],
      rows: new Map(),
      cells: MAX_CELLS,
      isEndless: false,
      isTruncated: false,
    };
    plot.element.hidden = true;
    rowsPanel.hidden = true;
    problem.hidden = true;
    stop.hidden = false;
    status.textContent = "Running …";
    fill(rowsPanel);

    try {
      for await (const lines of execute({ query, is_confirmed: isConfirmed }, signal)) {
        if (signal.aborted) return;
        for (const line of lines) {
          if (line.error) throw new Error(line.error);
          if (line.needs_confirmation) return await confirmChange(query);
          receive(result, line);
        }
        trim(result);
        timer ??= setTimeout(draw, redrawMs);
      }
      halt("");
      if (isConfirmed) route.refresh();
    } catch (error) {
      if (signal.aborted) return;
      halt("");
      problem.textContent = error.message;
      problem.hidden = false;
      status.textContent = "";
    }
  }

  async function confirmChange(query) {
    halt("");
    status.textContent = "Nothing was changed.";
    const deletes = /\bDELETE\b.*\bTOPIC\b/is.test(query); // a comment may be between them
    const isConfirmed = await ask({
      title: "Run this statement?",
      action: "Run statement",
      isDestructive: deletes || /\b(DROP|REPLACE)\b/i.test(query),
      body: [
        h("pre", {}, query),
        h(
          "p",
          {},
          deletes
            ? "DELETE TOPIC permanently deletes the topic that it names, with all its records."
            : "It changes the store.",
        ),
      ],
    });
    if (isConfirmed) run(query, true);
  }

  function halt(prefix) {
    controller.abort();
    stop.hidden = true;
    draw();
    status.textContent = prefix + summaryOf(result);
  }

  // A large result is redrawn less often, so that the page keeps responding.
  function draw() {
    clearTimeout(timer);
    timer = null;
    const { columns, kinds } = result;
    if (!stop.hidden && result.isEndless) status.textContent = `Live: ${summaryOf(result)}`;
    if (!columns.length) return;

    const started = performance.now();
    const rows = [...result.rows.values()];
    const isNewestFirst = result.isEndless && !result.hasKeys;
    const ordered = isNewestFirst ? rows.toReversed() : rows;
    const shown = ordered.slice(0, Math.ceil(result.cells / columns.length));
    const cell = (index) => (row) => (row[index] === null ? h("i", { className: "null" }, "null") : String(row[index]));

    rowsPanel.hidden = false;
    const warnings = result.warnings.map((text) => h("p", { className: "note problem" }, text));
    const tableColumns = columns.map((name, index) => [
      name,
      cell(index),
      kinds[index] === "number" ? "number" : "cell",
    ]);
    const pager =
      shown.length < rows.length &&
      h("div", { className: "pager" }, button(`Show more than ${count(shown.length)} rows`, showMore));
    patch(rowsPanel, h("div", {}, warnings), table(tableColumns, shown), pager);

    // The plot comes before the table, unless the rows are plain records.
    plot.element.classList.toggle("below", columns.includes("_offset"));
    plot.draw(columns, kinds, rows);
    redrawMs = Math.max(MIN_REDRAW_MS, 5 * (performance.now() - started));
  }

  function showMore() {
    result.cells += MAX_CELLS;
    draw();
  }
}

// Applies a line of a query's output. A row of an updating result replaces the one with the same key, in its place.
function receive(result, line) {
  if (line.columns) {
    result.columns = line.columns;
    result.kinds = [];
    result.isEndless = line.is_endless;
  } else if (line.kinds) {
    // ksqlDB's WINDOWSTART and WINDOWEND are numbers, but stand for times.
    result.kinds = line.kinds.map((kind, index) =>
      /^window(start|end)$/i.test(result.columns[index]) ? "time" : kind,
    );
  } else if (line.warnings) {
    result.warnings = line.warnings;
    result.isTruncated ||= Boolean(line.is_truncated);
  } else if (Array.isArray(line)) {
    result.rows.set(Symbol(), line); // A row without a key replaces no other.
  } else if (line.row) {
    result.rows.set(line.key, line.row);
  } else {
    result.rows.delete(line.key);
  }
  result.hasKeys ||= "key" in line;
}

// Keeps the latest rows. Windows arrive in no particular order, so they are compared by their time.
function trim(result) {
  if (result.rows.size <= MAX_ROWS) return;
  const time = result.kinds.indexOf("time");
  const rows = [...result.rows];
  if (result.hasKeys && time >= 0) rows.sort(([, a], [, b]) => compare(a[time], b[time]));
  for (const [key] of rows.slice(0, -MAX_ROWS)) result.rows.delete(key);
  result.isTruncated = true;
}

function compare(a, b) {
  if (a < b) return -1;
  return a > b ? 1 : 0;
}

function summaryOf({ rows, isTruncated, isEndless }) {
  if (!isTruncated) return `${plural(rows.size, "row")}.`;
  if (isEndless) return `the latest ${plural(rows.size, "row")}; older ones were dropped.`;
  return `The first ${plural(rows.size, "row")}. Add a LIMIT or a GROUP BY to reduce the result.`;
}

function examplesFor(name) {
  const topic = quoted(name);
  return {
    "Records": `SELECT * FROM ${topic} LIMIT 100`,
    "Summary": `SUMMARIZE ${topic}`,
    "By hour": `SELECT time_bucket(INTERVAL 1 HOUR, _timestamp) AS hour_start, count(*) AS records\nFROM ${topic} GROUP BY hour_start ORDER BY hour_start`,
    "Live": `SELECT * FROM ${topic} WHERE _timestamp > now() EMIT CHANGES`,
  };
}

// The topics as tables. Opening one lists its columns, and selecting a column inserts its name into the editor.
function tableList(route, editor, onChoose) {
  const search = input({
    type: "search",
    placeholder: "Find a table",
    ariaLabel: "Find a table",
    oninput: () => reload(),
  });
  const list = h("div", { className: "list" });
  const items = new Map();
  let isChosen = false;

  function insert(text) {
    editor.setRangeText(text, editor.selectionStart, editor.selectionEnd, "end");
    editor.focus();
  }

  async function describe(name, body) {
    fill(body, note("Reading the columns …"));
    const columns = [];
    try {
      for await (const lines of execute({ query: `DESCRIBE ${quoted(name)}` }, route.signal)) {
        for (const line of lines) {
          if (line.error) throw new Error(line.error);
          if (Array.isArray(line)) columns.push(line);
        }
      }
      fill(
        body,
        columns.map(([column, type]) =>
          h(
            "button",
            { type: "button", className: "column", title: `${column} ${type}`, onclick: () => insert(quoted(column)) },
            h("span", {}, column),
            h("span", { className: "null" }, type.replace(" WITH TIME ZONE", "TZ").toLowerCase()),
          ),
        ),
      );
    } catch (error) {
      fill(body, h("p", { className: "note problem" }, error.message));
    }
  }

  function item(name) {
    const body = h("div");
    return h(
      "details",
      {
        ontoggle: (event) => {
          if (!event.target.open) return;
          onChoose(name);
          describe(name, body);
        },
      },
      h("summary", { title: name }, name),
      body,
    );
  }

  function draw({ rows, total }) {
    for (const { topic } of rows) {
      if (!items.has(topic)) items.set(topic, item(topic));
    }
    const content = rows.length ? rows.map(({ topic }) => items.get(topic)) : empty("No tables.");
    fill(list, content, total > rows.length && note(`${count(total - rows.length)} more: use the search.`));

    // The first examples are for the largest table.
    if (rows.length && !isChosen) {
      const sizeOf = (row) => row.records ?? row.offsets ?? 0;
      const [largest] = rows.toSorted((a, b) => sizeOf(b) - sizeOf(a));
      onChoose(largest.topic);
      isChosen = true;
    }
  }

  const reload = route.poll("topics", () => ({ listing: { search: search.value } }), draw, { repeats: false });
  return panel("Tables", search, list);
}
