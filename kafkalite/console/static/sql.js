// SQL: a query, its rows as a table and as a plot.
import { Chart } from "./chart.js";
import { UNREACHABLE, request, count, field, h, listen, panel, select, table } from "./dom.js";

const MAX_ROWS = 1000;
const MAX_LABELS = 60;
const FEW_ROWS = 50;
const REDRAW_MS = 300; // milliseconds between redraws of a large result
let last = ""; // the query, kept while other screens are shown

export function show(container, state, { showError }) {
  const busiest = state.view?.topics[0]?.topic ?? state.about.topics[0] ?? "orders";
  const first = /^[a-z_]\w*$/i.test(busiest) ? busiest : `"${busiest}"`;
  const examples = {
    "Records": `SELECT * FROM ${first} LIMIT 100`,
    "Columns": `DESCRIBE ${first}`,
    "By minute": `SELECT time_bucket(INTERVAL 1 MINUTE, _timestamp) AS minute, count(*) AS records\nFROM ${first} GROUP BY minute ORDER BY minute`,
    "Live": `SELECT * FROM ${first} WHERE _timestamp > now() EMIT CHANGES`,
  };
  const query = h("textarea", { rows: 3, spellcheck: false, ariaLabel: "Query", value: last || examples.Records, onkeydown: (event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) run(event);
  } });
  const start = h("button", { className: "main" }, "Run");
  const status = h("span", { className: "note", role: "status" }, "Press Ctrl+Enter to run");
  const rowsPanel = h("section", { className: "panel", hidden: true });
  const chartArea = h("div", { className: "chart" });
  const plotted = h("div", { className: "filters" });
  const plot = panel("Plot", plotted, chartArea);
  plot.hidden = true;
  const chart = new Chart(chartArea, (value) => (Math.abs(value) < 100 && !Number.isInteger(value) ? value.toFixed(2) : count(value)));
  container.append(panel("Query",
    h("p", { className: "chips" }, Object.entries(examples).map(([name, text]) => h("button", { type: "button", onclick: () => { query.value = text; query.focus(); } }, name))),
    h("form", { onsubmit: run }, query, h("p", { className: "buttons" }, start, status))),
  plot, rowsPanel);

  const prepare = () => request("sql/prepare").catch(showError); // the next query then starts at once
  prepare();

  let columns = [];
  let rows = [];
  const byKey = new Map(); // a row of an append-only result gets a key of its own
  let stop = null;
  let isDue = false;

  function halt(text) {
    if (stop) prepare();
    stop?.();
    stop = null;
    start.textContent = "Run";
    if (text !== undefined) status.textContent = text;
  }

  function run(event) {
    event.preventDefault();
    if (stop) return halt(`Stopped. ${count(byKey.size)} rows.`);
    [columns, rows, last] = [[], [], query.value];
    byKey.clear();
    showError(null);
    plot.hidden = true;
    rowsPanel.hidden = true;
    start.textContent = "Stop";
    status.textContent = "Running …";
    stop = listen("sql", { query: query.value }, receive, () => {
      halt("");
      showError(UNREACHABLE);
    });
    return undefined;
  }

  function receive(line) {
    if (Array.isArray(line) || "key" in line) {
      const { key, row } = Array.isArray(line) ? { key: Symbol(), row: line } : line;
      if (row) byKey.set(key, row);
      else byKey.delete(key);
      if (byKey.size > MAX_ROWS) byKey.delete(byKey.keys().next().value);
    } else if (line.columns) {
      columns = line.columns;
      // The plot comes first, unless the rows are plain records.
      if (columns.includes("_offset")) rowsPanel.after(plot);
      else rowsPanel.before(plot);
      if (line.is_endless) status.textContent = "Waiting for new records …";
    } else if (line.error) {
      halt("");
      showError(line.error);
    } else {
      halt(line.is_truncated ? `Showing the first ${count(byKey.size)} rows. Add a LIMIT or a GROUP BY to reduce the result.` : `${count(byKey.size)} rows.`);
    }
    if (!isDue) { // batch redraws, or the page would not respond to clicks
      isDue = true;
      setTimeout(() => { isDue = false; draw(); }, byKey.size > FEW_ROWS ? REDRAW_MS : 0);
    }
  }

  function draw() {
    if (!columns.length) return;
    rows = [...byKey.values()];
    const isNumber = columns.map((_, index) => rows.some((row) => row[index] !== null) && rows.every((row) => row[index] === null || number(row[index]) !== null));
    rowsPanel.hidden = false;
    rowsPanel.replaceChildren(table(columns.map((name, index) =>
      [name, (row) => (row[index] === null ? h("i", { className: "null" }, "null") : String(row[index])), isNumber[index] ? "number" : "value"]), rows));
    chooseAxes(isNumber);
  }

  // The x axis is a time, or else the first non-numeric column. The y axis is a numeric column.
  function chooseAxes(isNumber) {
    const numbers = columns.map((_, index) => index).filter((index) => isNumber[index]);
    plot.hidden = rows.length < 2 || !numbers.length || columns.length < 2;
    if (plot.hidden) return;
    const key = JSON.stringify([columns, numbers]);
    if (plotted.dataset.key !== key) {
      plotted.dataset.key = key;
      const others = columns.map((_, index) => index).filter((index) => !isNumber[index]);
      const x = others.find((index) => time(rows[0][index]) !== null) ?? others[0] ?? numbers[0];
      const y = numbers.filter((index) => index !== x && !columns[index].startsWith("_")).at(-1) ?? numbers.at(-1);
      const xAxis = select(Object.fromEntries(columns.entries()), { value: x, onchange: () => drawPlot(xAxis.value, yAxis.value) });
      const yAxis = select(Object.fromEntries(numbers.map((index) => [index, columns[index]])), { onchange: () => drawPlot(xAxis.value, yAxis.value) });
      [xAxis.value, yAxis.value] = [x, y];
      plotted.replaceChildren(field("X axis", xAxis), field("Y axis", yAxis));
    }
    const [xAxis, yAxis] = plotted.querySelectorAll("select");
    drawPlot(xAxis.value, yAxis.value);
  }

  function drawPlot(x, y) {
    const values = rows.map((row) => [row[x], number(row[y])]);
    const hasSingleX = values.every(([at]) => at === values[0][0]);
    if (hasSingleX) values.forEach((value, index) => { value[0] = index + 1; });
    const read = [["time", time], ["number", number]].find(([, as]) => values.every(([at]) => as(at) !== null));
    if (read) {
      const points = values.map(([at, value]) => [read[1](at), value]).sort((a, b) => a[0] - b[0]);
      chart.draw(points.map(([at]) => at), { [columns[y]]: points.map(([, value]) => value) }, { kind: read[0] });
    } else {
      const few = values.slice(0, MAX_LABELS);
      chart.draw(few.map((_, index) => index), { [columns[y]]: few.map(([, value]) => value) }, { kind: "label", labels: few.map(([at]) => String(at).slice(0, 20)), bars: true });
    }
  }

  return { end: () => halt() };
}

function number(value) {
  if (typeof value === "number") return value;
  return typeof value === "string" && /^-?\d+(\.\d+)?$/.test(value) ? Number(value) : null;
}

function time(value) {
  if (typeof value !== "string" || !/^\d{4}-\d\d-\d\d([ T]|$)/.test(value)) return null;
  const text = value.replace(" ", "T");
  const milliseconds = Date.parse(/T.*([+-]|Z)|^.{10}$/.test(text) ? text : `${text}Z`);
  return Number.isNaN(milliseconds) ? null : milliseconds / 1000;
}
