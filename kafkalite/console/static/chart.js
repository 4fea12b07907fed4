// Charts that adapt to the page's width and color scheme: lines with uPlot, and horizontal bars in plain HTML.
import { bar, h } from "./dom.js";
import { formatTime, size } from "./format.js";

const HEIGHT = 220;
const FONT = "12px system-ui";
const LABEL_GAP = 20; // pixels between two tick labels
const COLORS = 8;
const DASHES = [[], [8, 4], [2, 3]];
export const MAX_SERIES = COLORS * DASHES.length;

const [MINUTE, HOUR, DAY] = [60, 3600, 86400];
const TIME_STEPS = [1, 2, 5, 10, 30, ...[1, 2, 5, 10, 30].map((n) => n * MINUTE), ...[1, 2, 6, 12].map((n) => n * HOUR),
  ...[1, 2, 7, 14, 30, 90, 180].map((n) => n * DAY), ...[1, 2, 5, 10, 25, 50, 100, 500, 1000, 5000].map((n) => n * 365 * DAY)];
const INTEGER_STEPS = Array.from({ length: 20 }, (_, power) => [1, 2, 5].map((digit) => digit * 10 ** power)).flat();
const BYTE_STEPS = Array.from({ length: 60 }, (_, power) => 2 ** power);

const dark = matchMedia("(prefers-color-scheme: dark)");
const cssValue = (name) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();
const colorName = (index) => `--series-${(index % COLORS) + 1}`;
const context = Object.assign(document.createElement("canvas").getContext("2d"), { font: FONT });
const widthOf = (labels) => Math.max(0, ...labels.map((label) => context.measureText(label ?? "").width));

const exactFormat = new Intl.NumberFormat("en", { maximumSignificantDigits: 15, useGrouping: "min2" });
const roundedFormat = new Intl.NumberFormat("en", { maximumSignificantDigits: 4, maximumFractionDigits: 2, roundingPriority: "morePrecision" });
const isExtreme = (value) => value !== 0 && (Math.abs(value) >= 1e15 || Math.abs(value) < 1e-6);
const tickLabel = (value) => (isExtreme(value) ? Number(value.toPrecision(12)).toExponential() : exactFormat.format(value || 0));
const valueLabel = (value) => (isExtreme(value) ? value.toExponential(3) : roundedFormat.format(value));

// The part of "2013-01-31 05:00:00" that tells ticks apart: finer for a small step, and with the date for a long span.
function timeLabel(seconds, step, span) {
  const [begin, end] = step >= DAY ? [0, 10] : [span > DAY ? 5 : 11, step >= MINUTE ? 16 : 19];
  return formatTime(seconds * 1000).slice(begin, end);
}

// Keeps only every nth label if they would otherwise touch.
function thinned(plot, ticks, labels) {
  const distance = ticks.length > 1 ? Math.min(...ticks.slice(1).map((tick, index) => plot.valToPos(tick, "x") - plot.valToPos(ticks[index], "x"))) : Infinity;
  const every = Math.max(1, Math.ceil((widthOf(labels) + LABEL_GAP) / Math.max(1, distance)));
  const room = (tick) => plot.width - plot.bbox.left / devicePixelRatio - plot.valToPos(tick, "x");
  const fits = (tick, label) => widthOf([label]) / 2 <= Math.min(room(tick), plot.width - room(tick));
  return labels.map((label, index) => (index % every || !fits(ticks[index], label) ? null : label));
}

// The indexes of the values that no line reaches, because they are between gaps.
function isolated(values) {
  const own = [...values.keys()].filter((index) => values[index] !== undefined);
  const has = (at) => (values[own[at]] ?? null) !== null;
  return own.filter((_, at) => has(at) && !has(at - 1) && !has(at + 1));
}

function shortened(text, width) {
  let end = Math.min(text.length, 200);
  while (end > 1 && widthOf([`${text.slice(0, end)}…`]) > width) end -= 1;
  return end < text.length ? `${text.slice(0, end)}…` : text;
}

export class Chart {
  element = h("div", { className: "chart" });
  #plot = null;
  #shape = null;

  // The chart releases its resources when `signal` is aborted.
  constructor(signal) {
    const observer = new ResizeObserver(() => requestAnimationFrame(() => this.#plot && this.#plot.width !== this.#width && this.#rebuild()));
    observer.observe(this.element);
    dark.addEventListener("change", () => this.#plot && this.#rebuild(), { signal });
    signal.addEventListener("abort", () => {
      observer.disconnect();
      this.#plot?.destroy();
      this.#plot = null;
    });
  }

  get #width() {
    return this.element.clientWidth || 300;
  }

  // `xs` are ascending numbers, or seconds since 1970 if `isTime`. `series` is a list of [name, values]. `x` and `y` name
  // the axes. The same plot is updated in place as long as the names and options stay the same.
  draw(xs, series, { x, y, isTime = true, isBytes = false, isScatter = false }) {
    const isInteger = (values) => values.every((value) => Number.isSafeInteger(value ?? 0));
    this.data = [xs, ...series.map(([, values]) => values)];
    this.options = { names: series.map(([name]) => name), x, y, isTime, isBytes, isScatter, hasIntegerX: isInteger(xs), hasIntegerY: this.data.slice(1).every(isInteger) };
    const shape = JSON.stringify(this.options);
    if (shape === this.#shape) this.#plot?.setData(this.data);
    else this.#rebuild();
    this.#shape = shape;
  }

  #rebuild() {
    this.#plot?.destroy();
    const { names, x, y, isTime, isBytes, isScatter, hasIntegerX, hasIntegerY } = this.options;
    const axis = { stroke: cssValue("--muted"), grid: { stroke: cssValue("--line"), width: 1 }, ticks: { show: false }, font: FONT, labelFont: FONT, labelSize: 20 };
    const shown = (format) => (_, value) => (value === null || value === undefined ? "" : format(value));
    const series = names.map((label, index) => {
      const stroke = cssValue(colorName(index));
      const line = { width: 2, dash: DASHES[Math.floor(index / COLORS)], fill: names.length === 1 ? `${stroke}22` : undefined };
      const isSparse = (plot, number) => isScatter || plot.data[number].filter((value) => value !== null && value !== undefined).length < 3;
      return { label, stroke, value: shown(isBytes ? size : valueLabel), points: { show: isSparse, filter: (plot, number, isShown) => (isShown ? null : isolated(plot.data[number])), fill: stroke, size: 5 }, ...(isScatter ? { paths: () => null } : line) };
    });
    const xLabels = (plot, ticks, _, __, step) => thinned(plot, ticks, ticks.map((tick) => (isTime ? timeLabel(tick, step, plot.scales.x.max - plot.scales.x.min) : tickLabel(tick))));
    const margin = isTime ? MINUTE : 1;
    this.#plot = new uPlot({
      width: this.#width,
      height: HEIGHT,
      padding: [12, 24, 0, 0],
      scales: {
        x: { time: isTime, range: (plot, low, high) => (plot.data[0][0] === plot.data[0].at(-1) ? [(plot.data[0][0] ?? Date.now() / 1000) - margin, (plot.data[0][0] ?? Date.now() / 1000) + margin] : [low, high]) },
        y: { range: (_, low, high) => [Math.min(0, low * 1.1), high > 0 ? high * 1.1 : low < 0 ? 0 : 1] },
      },
      axes: [
        { ...axis, label: shortened(x, this.#width / 2), size: 26, space: 70, grid: { show: false }, values: xLabels, ...(isTime ? { incrs: TIME_STEPS } : hasIntegerX && { incrs: INTEGER_STEPS }) },
        { ...axis, label: shortened(y, HEIGHT - 70), size: (_, labels) => widthOf(labels ?? []) + 14, values: (_, ticks) => ticks.map(isBytes ? size : tickLabel), ...(hasIntegerY && { incrs: isBytes ? BYTE_STEPS : INTEGER_STEPS }) },
      ],
      series: [{ label: x, value: shown(isTime ? (value) => formatTime(value * 1000).slice(0, 19) : valueLabel) }, ...series],
      tzDate: (seconds) => uPlot.tzDate(new Date(seconds * 1000), "Etc/UTC"),
      cursor: { drag: { x: false, y: false } },
    }, this.data, this.element);
  }
}

// Horizontal bars, one per line, so that their labels cannot overlap. `bars` is a list of [label, number of its series,
// value]. Consecutive bars with the same label form a group.
export function barChart(bars, seriesNames, { x, y, series: title }) {
  const values = bars.map(([, , value]) => value ?? 0);
  const [low, high] = [Math.min(0, ...values), Math.max(0, ...values)];
  const at = (value) => (value - low) / (high - low || 1);
  const isGrouped = title !== undefined;
  const label = (text, role) => h("span", { role, title: text }, text);
  return h("div", { className: `bars ${isGrouped ? "grouped" : ""}`, role: "table", ariaLabel: `${y} by ${x}` },
    h("div", { className: "axes", role: "row" }, [x, ...(isGrouped ? [title] : []), y].map((text) => label(text, "columnheader"))),
    bars.map(([text, series, value], index) => {
      const isContinued = isGrouped && bars[index - 1]?.[0] === text;
      return h("div", { className: isContinued ? "continued" : "", role: "row" },
        label(isContinued ? "" : text, "rowheader"), isGrouped && label(seriesNames[series], "rowheader"),
        bar(at(Math.min(0, value)), at(Math.max(0, value)), `var(${colorName(series)})`),
        h("span", { className: "number", role: "cell" }, value === null ? "null" : valueLabel(value)));
    }));
}
