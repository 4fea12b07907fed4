// Chooses how the rows of a query are plotted, and lets the user change that.
//
// `x`, `y` and `series` are indexes of columns. The rows that have the same value in the column `series` form one line,
// or the bars of one color.
import { Chart, MAX_SERIES, barChart } from "./chart.js";
import { field, fill, h, note, panel, patch, select } from "./dom.js";
import { count } from "./format.js";

const MAX_BARS = 60;
const MAX_MAGNITUDE = 1e305; // an axis needs some room beyond its values
const MAX_KEY_CANDIDATES = 12;
const MAX_GUESSED_SERIES = 200;
// A step between two points is a gap if it exceeds both this many times the series' usual step,
const GAP_STEPS = 2.5;
// and this share of the series' range.
const GAP_SHARE = 0.02;
const NONE = -1;

// Converts a value to a number, or to null if it cannot be plotted. Decimals and large integers arrive as text.
function number(value) {
  const result = value === null ? NaN : Number(value);
  return Math.abs(result) < MAX_MAGNITUDE ? result : null;
}

// Converts a value to seconds since 1970, or to null. A time without a zone is in UTC.
function time(value) {
  if (typeof value === "number") return value / 1000; // WINDOWSTART or WINDOWEND
  if (typeof value !== "string" || !/^\d{4}-\d\d-\d\d([ T]|$)/.test(value)) return null;
  const text = value.replace(" ", "T");
  const needsNoZone = /T.*([+-]|Z)|^.{10}$/.test(text); // It has a zone, or it is only a date.
  const milliseconds = Date.parse(needsNoZone ? text : `${text}Z`);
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
      const all = [...columns.keys()];
      fill(
        this.#controls,
        this.#control("X axis", "x", all, x),
        this.#control("Y axis", "y", numbers, y),
        this.#control("Series", "series", [NONE, ...all], series),
      );
    }
    this.#shape = shape;
    this.#plot(x, y, series);
  }

  // A list of columns to choose from. The choice is stored in the URL, as the parameter `name`.
  #control(label, name, indexes, value) {
    const { columns } = this;
    const options = indexes.map((index) => [index, columns[index] ?? "none"]);
    const onchange = (event) => {
      this.route.set({ [name]: columns[event.target.value] ?? "-" });
      this.draw(this.columns, this.kinds, this.rows);
      this.#controls.querySelector(`[aria-label="${label}"]`).focus();
    };
    return field(label, select(options, { value, onchange }));
  }

  #columnsOf(kind) {
    return [...this.kinds.keys()].filter((index) => this.kinds[index] === kind);
  }

  // The columns in the URL, or else a guess. Y is the last number. X and the series are the columns that tell the rows
  // apart: X is the time among them, or else the number with the most values, or else the first.
  #choice() {
    const { columns, kinds, rows } = this;
    const chosen = (name, valid) => valid.find((index) => (columns[index] ?? "-") === this.route.get(name, null));
    const distinct = (...indexes) =>
      new Set(rows.map((row) => JSON.stringify(indexes.map((index) => row[index])))).size;
    const times = this.#columnsOf("time");
    const labels = this.#columnsOf("label");
    const numbers = this.#columnsOf("number");
    const y = chosen("y", numbers) ?? numbers.findLast((index) => !columns[index].startsWith("_")) ?? numbers.at(-1);

    // Find the columns that tell the rows apart. In plain records the metadata would do that, so only times count.
    const isPlain = columns.includes("_offset");
    const eligible = isPlain && times.length ? times : [...times, ...labels, ...numbers];
    const candidates = eligible.filter((index) => index !== y);
    const keys = [];
    for (const index of candidates.slice(0, MAX_KEY_CANDIDATES)) {
      if (distinct(...keys, index) > distinct(...keys)) keys.push(index);
    }

    const largest = (kind) =>
      keys.filter((index) => kinds[index] === kind).sort((a, b) => distinct(b) - distinct(a))[0];
    const x =
      chosen("x", [...columns.keys()]) ?? largest("time") ?? largest("number") ?? keys[0] ?? labels[0] ?? candidates[0];
    const others = keys.filter(
      (index) => index !== x && (kinds[x] === "label" || distinct(index) <= MAX_GUESSED_SERIES),
    );
    return { x, y, series: chosen("series", [NONE, ...columns.keys()]) ?? others[0] ?? NONE };
  }

  #plot(x, y, series) {
    const { columns, kinds } = this;
    const groups = Map.groupBy(this.rows, (row) => (series === NONE ? columns[y] : textOf(row[series])));
    const totals = new Map(
      [...groups].map(([name, rows]) => [name, rows.reduce((sum, row) => sum + Math.abs(number(row[y])), 0)]),
    );
    const largestFirst = [...groups.keys()].sort((a, b) => totals.get(b) - totals.get(a) || compare(a, b));
    const names = largestFirst.slice(0, MAX_SERIES).sort(compare);
    const notes =
      groups.size > names.length ? [`Showing the largest ${names.length} of ${count(groups.size)} series.`] : [];

    const axes = { x: columns[x], y: columns[y] };
    const position = kinds[x] === "time" ? time : number;
    const positions = this.rows.map((row) => position(row[x]));
    // A few rows that are ordered by y instead of x are a ranking, such as the ten largest customers by their ids.
    const isRanking =
      kinds[x] === "number" &&
      !isSorted(positions) &&
      isSorted(this.rows.map((row) => number(row[y]))) &&
      positions.length <= MAX_BARS;
    const isBars = !["number", "time"].includes(kinds[x]) || !hasScale(positions) || isRanking;
    this.chart.element.hidden = isBars;
    this.#bars.hidden = !isBars;

    if (isBars) {
      const labels = new Set(this.rows.map((row) => textOf(row[x])));
      const order = new Map([...labels].map((label, index) => [label, index]));
      const bars = names.flatMap((name, index) =>
        groups.get(name).map((row) => [textOf(row[x]), index, number(row[y])]),
      );
      bars.sort(([a], [b]) => order.get(a) - order.get(b));
      if (bars.length > MAX_BARS) notes.push(`Showing the first ${MAX_BARS} of ${count(bars.length)} bars.`);
      patch(this.#bars, barChart(bars.slice(0, MAX_BARS), names, { ...axes, series: columns[series] }));
    } else {
      const points = names
        .flatMap((name, index) => groups.get(name).map((row) => [position(row[x]), index, number(row[y])]))
        .filter(([at]) => at !== null);
      const { xs, values, isScatter } = aligned([...points, ...gaps(points)], names.length);
      this.chart.draw(
        xs,
        names.map((name, index) => [name, values[index]]),
        { ...axes, isTime: kinds[x] === "time", isScatter },
      );
    }
    patch(this.#note, notes.join(" "));
  }
}

// Whether values are in ascending or in descending order.
function isSorted(values) {
  const steps = values.slice(1).map((value, index) => value - values[index]);
  return steps.every((step) => step >= 0) || steps.every((step) => step <= 0);
}

// Whether ticks can tell these positions apart, given the precision of a double. For 64-bit ids, they cannot.
function hasScale(positions) {
  const known = positions.filter((position) => position !== null);
  const low = Math.min(...known);
  const high = Math.max(...known);
  return known.length > 0 && (high - low || 1) > Math.max(-low, high) * 1e-12;
}

const textOf = (value) => String(value ?? "(null)");

const compare = new Intl.Collator("en", { numeric: true }).compare;

// Returns a point without a value for each stretch in which a series has no data, so that its line stops there.
function gaps(points) {
  return [...Map.groupBy(points, ([, series]) => series)].flatMap(([series, own]) => {
    const xs = own.map(([x]) => x).sort((a, b) => a - b);
    const steps = xs.slice(1).map((x, index) => x - xs[index]);
    // The usual step is the median. A single step says nothing about what is usual.
    const middle = Math.floor((steps.length - 1) / 2);
    const usual = steps.length < 2 ? 0 : steps.toSorted((a, b) => a - b)[middle];
    const limit = Math.max(GAP_STEPS * usual, GAP_SHARE * (xs.at(-1) - xs[0]));
    return steps.flatMap((step, index) => (step > limit ? [[xs[index] + step / 2, series, null]] : []));
  });
}

// Converts points [x, series, y] to uPlot's columns, in which `undefined` does not interrupt a line. A series that has
// several values for one x is no line, so such points are scattered.
function aligned(points, seriesCount) {
  const xs = [];
  const values = Array.from({ length: seriesCount }, () => []);
  let isScatter = false;
  for (const [x, series, y] of points.sort(([a], [b]) => a - b)) {
    const isTaken = xs.at(-1) === x && values[series][xs.length - 1] !== undefined;
    isScatter ||= isTaken;
    if (xs.at(-1) !== x || isTaken) {
      xs.push(x);
      for (const column of values) column.push(undefined);
    }
    values[series][xs.length - 1] = y;
  }

  // A gap extends in both directions, up to the series' own points.
  for (const column of values) {
    for (let index = 1; index < column.length; index++) {
      if (column[index] === undefined && column[index - 1] === null) column[index] = null;
    }
    for (let index = column.length - 2; index >= 0; index--) {
      if (column[index] === undefined && column[index + 1] === null) column[index] = null;
    }
  }
  return { xs, values, isScatter };
}
