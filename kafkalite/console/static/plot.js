// Chooses how the rows of a query are plotted, and lets the user change that.
import { Chart, MAX_SERIES, barChart } from "./chart.js";
import { field, fill, h, note, panel, patch, select } from "./dom.js";
import { count } from "./format.js";

const MAX_BARS = 60;
const MAX_MAGNITUDE = 1e305; // an axis needs some room beyond its values
const MAX_KEY_CANDIDATES = 12;
const MAX_GUESSED_SERIES = 200;
const GAP_STEPS = 2.5; // a gap is this many times a series' usual step,
const GAP_SHARE = 0.02; // and this share of its range
const NONE = -1;

// Decimals and large integers arrive as text.
function number(value) {
  const result = value === null ? NaN : Number(value);
  return Math.abs(result) < MAX_MAGNITUDE ? result : null;
}

function time(value) {
  if (typeof value === "number") return value / 1000; // WINDOWSTART or WINDOWEND
  if (typeof value !== "string" || !/^\d{4}-\d\d-\d\d([ T]|$)/.test(value)) return null;
  const text = value.replace(" ", "T");
  const milliseconds = Date.parse(/T.*([+-]|Z)|^.{10}$/.test(text) ? text : `${text}Z`);
  return Number.isNaN(milliseconds) ? null : milliseconds / 1000;
}

export class Plot {
  #controls = h("div", { className: "fields" });
  #bars = h("div");
  #note = note();
  #shape = null;

  constructor(route) {
    this.route = route;
    this.chart = new Chart(route.signal);
    this.element = panel(null, this.#controls, this.chart.element, this.#bars, this.#note);
    this.element.hidden = true;
  }

  // The kind of a column is "number", "time", "label", or null if it has no values.
  draw(columns, kinds, rows) {
    Object.assign(this, { columns, kinds, rows });
    const numbers = this.#columnsOf("number");
    this.element.hidden = !rows.length || !numbers.length || kinds.filter(Boolean).length < 2;
    if (this.element.hidden) return;
    const { x, y, series } = this.#choice();
    const shape = JSON.stringify([columns, kinds, x, y, series]);
    if (shape !== this.#shape) {
      const control = (label, name, options, value) => field(label, select(options.map((index) => [index, columns[index] ?? "none"]), { value, onchange: (event) => {
        this.route.set({ [name]: columns[event.target.value] ?? "-" });
        this.draw(this.columns, this.kinds, this.rows);
        this.#controls.querySelector(`[aria-label="${label}"]`).focus();
      } }));
      fill(this.#controls, control("X axis", "x", [...columns.keys()], x), control("Y axis", "y", numbers, y), control("Series", "series", [NONE, ...columns.keys()], series));
    }
    this.#shape = shape;
    this.#plot(x, y, series);
  }

  #columnsOf(kind) {
    return [...this.kinds.keys()].filter((index) => this.kinds[index] === kind);
  }

  // The columns in the URL, or else a guess. Y is the last number. X and the series are the columns that tell the rows
  // apart: X is the time among them, or else the number with the most values, or else the first.
  #choice() {
    const { columns, kinds, rows } = this;
    const chosen = (name, valid) => valid.find((index) => (columns[index] ?? "-") === this.route.get(name, null));
    const distinct = (...indexes) => new Set(rows.map((row) => JSON.stringify(indexes.map((index) => row[index])))).size;
    const [times, labels, numbers] = ["time", "label", "number"].map((kind) => this.#columnsOf(kind));
    const isPlain = columns.includes("_offset"); // records, in which the metadata would tell all rows apart
    const y = chosen("y", numbers) ?? numbers.findLast((index) => !columns[index].startsWith("_")) ?? numbers.at(-1);
    const candidates = (isPlain && times.length ? times : [...times, ...labels, ...numbers]).filter((index) => index !== y);
    const keys = [];
    for (const index of candidates.slice(0, MAX_KEY_CANDIDATES)) if (distinct(...keys, index) > distinct(...keys)) keys.push(index);
    const largest = (kind) => keys.filter((index) => kinds[index] === kind).sort((a, b) => distinct(b) - distinct(a))[0];
    const x = chosen("x", [...columns.keys()]) ?? largest("time") ?? largest("number") ?? keys[0] ?? labels[0] ?? candidates[0];
    const others = keys.filter((index) => index !== x && (kinds[x] === "label" || distinct(index) <= MAX_GUESSED_SERIES));
    return { x, y, series: chosen("series", [NONE, ...columns.keys()]) ?? others[0] ?? NONE };
  }

  #plot(x, y, series) {
    const { columns, kinds } = this;
    const groups = Map.groupBy(this.rows, (row) => (series === NONE ? columns[y] : textOf(row[series])));
    const totals = new Map([...groups].map(([name, rows]) => [name, rows.reduce((sum, row) => sum + Math.abs(number(row[y])), 0)]));
    const names = [...groups.keys()].sort((a, b) => totals.get(b) - totals.get(a) || compare(a, b)).slice(0, MAX_SERIES).sort(compare);
    const notes = groups.size > names.length ? [`Showing the largest ${names.length} of ${count(groups.size)} series.`] : [];
    const axes = { x: columns[x], y: columns[y] };
    const position = kinds[x] === "time" ? time : number;
    const positions = this.rows.map((row) => position(row[x]));
    const isRanking = kinds[x] === "number" && !isSorted(positions) && isSorted(this.rows.map((row) => number(row[y]))) && positions.length <= MAX_BARS;
    const isBars = !["number", "time"].includes(kinds[x]) || !hasScale(positions) || isRanking;
    [this.chart.element.hidden, this.#bars.hidden] = [isBars, !isBars];
    if (isBars) {
      const order = new Map([...new Set(this.rows.map((row) => textOf(row[x])))].map((label, index) => [label, index]));
      const bars = names.flatMap((name, index) => groups.get(name).map((row) => [textOf(row[x]), index, number(row[y])]));
      bars.sort(([a], [b]) => order.get(a) - order.get(b));
      if (bars.length > MAX_BARS) notes.push(`Showing the first ${MAX_BARS} of ${count(bars.length)} bars.`);
      patch(this.#bars, barChart(bars.slice(0, MAX_BARS), names, { ...axes, series: columns[series] }));
    } else {
      const points = names.flatMap((name, index) => groups.get(name).map((row) => [position(row[x]), index, number(row[y])])).filter(([at]) => at !== null);
      const { xs, values, isScatter } = aligned([...points, ...gaps(points)], names.length);
      this.chart.draw(xs, names.map((name, index) => [name, values[index]]), { ...axes, isTime: kinds[x] === "time", isScatter });
    }
    patch(this.#note, notes.join(" "));
  }
}

const isSorted = (values) => [1, -1].some((sign) => values.every((value, index) => !index || sign * (value - values[index - 1]) >= 0));

// Whether ticks can tell these positions apart, given the precision of a double. That of 64-bit ids cannot.
function hasScale(positions) {
  const known = positions.filter((one) => one !== null);
  const [low, high] = [Math.min(...known), Math.max(...known)];
  return known.length > 0 && (high - low || 1) > Math.max(-low, high) * 1e-12;
}

const textOf = (value) => String(value ?? "(null)");

const compare = new Intl.Collator("en", { numeric: true }).compare;

// Returns a point without a value for each stretch in which a series has no data, so that its line stops there.
function gaps(points) {
  return [...Map.groupBy(points, ([, series]) => series)].flatMap(([series, own]) => {
    const xs = own.map(([x]) => x).sort((a, b) => a - b);
    const steps = xs.slice(1).map((x, index) => x - xs[index]);
    const usual = steps.length < 2 ? 0 : steps.toSorted((a, b) => a - b)[(steps.length - 1) >> 1]; // two points say nothing about it
    const limit = Math.max(GAP_STEPS * usual, GAP_SHARE * (xs.at(-1) - xs[0]));
    return steps.flatMap((step, index) => (step > limit ? [[xs[index] + step / 2, series, null]] : []));
  });
}

// Converts points [x, series, y] to uPlot's columns, in which `undefined` does not interrupt a line. A series that has
// several values for one x is no line, so such points are scattered.
function aligned(points, seriesCount) {
  const [xs, values] = [[], Array.from({ length: seriesCount }, () => [])];
  let isScatter = false;
  for (const [x, series, y] of points.sort(([a], [b]) => a - b)) {
    const isTaken = xs.at(-1) === x && values[series][xs.length - 1] !== undefined;
    isScatter ||= isTaken;
    if (xs.at(-1) !== x || isTaken) {
      xs.push(x);
      for (const each of values) each.push(undefined);
    }
    values[series][xs.length - 1] = y;
  }
  for (const each of values) { // a gap extends to the series' own neighbors
    for (let at = 1; at < each.length; at++) if (each[at] === undefined && each[at - 1] === null) each[at] = null;
    for (let at = each.length - 2; at >= 0; at--) if (each[at] === undefined && each[at + 1] === null) each[at] = null;
  }
  return { xs, values, isScatter };
}
