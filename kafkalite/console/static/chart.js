// Charts that adapt to the page's width and color scheme: lines with uPlot, and horizontal bars in plain HTML.
import { bar, h } from "./dom.js";
import { formatTime, isUnknown, size } from "./format.js";

const HEIGHT = 220;
const FONT = "12px system-ui";
const LABEL_GAP = 20; // pixels between two tick labels
const COLORS = 8;
const DASHES = [[], [8, 4], [2, 3]];
export const MAX_SERIES = COLORS * DASHES.length;

// The distances between ticks that an axis may use. Times are in seconds.
const MINUTE = 60;
const HOUR = 3600;
const DAY = 86400;
const TIME_STEPS = [
  ...[1, 2, 5, 10, 30],
  ...[1, 2, 5, 10, 30].map((minutes) => minutes * MINUTE),
  ...[1, 2, 6, 12].map((hours) => hours * HOUR),
  ...[1, 2, 7, 14, 30, 90, 180].map((days) => days * DAY),
  ...[1, 2, 5, 10, 25, 50, 100, 500, 1000, 5000].map((years) => years * 365 * DAY),
];
const INTEGER_STEPS = Array.from({ length: 20 }, (_, power) => [1, 2, 5].map((digit) => digit * 10 ** power)).flat();
const BYTE_STEPS = Array.from({ length: 60 }, (_, power) => 2 ** power);

const dark = matchMedia("(prefers-color-scheme: dark)");
const cssValue = (name) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();
const colorName = (index) => `--series-${(index % COLORS) + 1}`;
const context = Object.assign(document.createElement("canvas").getContext("2d"), { font: FONT });
const widthOf = (labels) => Math.max(0, ...labels.map((label) => context.measureText(label ?? "").width));

const exactFormat = new Intl.NumberFormat("en", { maximumSignificantDigits: 15, useGrouping: "min2" });
const roundedFormat = new Intl.NumberFormat("en", {
  maximumSignificantDigits: 4,
  maximumFractionDigits: 2,
  roundingPriority: "morePrecision",
});
const isExtreme = (value) => value !== 0 && (Math.abs(value) >= 1e15 || Math.abs(value) < 1e-6);
const tickLabel = (value) =>
  isExtreme(value) ? Number(value.toPrecision(12)).toExponential() : exactFormat.format(value || 0);
const valueLabel = (value) => (isExtreme(value) ? value.toExponential(3) : roundedFormat.format(value));

// The part of "2013-01-31 05:00:00" that tells ticks apart: finer for a small step, and with the date for a long span.
function timeLabel(seconds, step, span) {
  const text = formatTime(seconds * 1000);
  if (step >= DAY) return text.slice(0, 10);

  const begin = span > DAY ? 5 : 11;
  const end = step >= MINUTE ? 16 : 19;
  return text.slice(begin, end);
}

// Keeps only every nth label if they would otherwise touch.
function thinned(plot, ticks, labels) {
  const positions = ticks.map((tick) => plot.valToPos(tick, "x"));
  const distances = positions.slice(1).map((position, index) => position - positions[index]);
  const minDistance = Math.max(1, Math.min(Infinity, ...distances));
  const every = Math.max(1, Math.ceil((widthOf(labels) + LABEL_GAP) / minDistance));

  // A label is centered on its tick, and must not extend beyond either edge of the chart.
  function fits(label, position) {
    const roomOnRight = plot.width - plot.bbox.left / devicePixelRatio - position;
    const roomOnLeft = plot.width - roomOnRight;
    return widthOf([label]) / 2 <= Math.min(roomOnLeft, roomOnRight);
  }

  return labels.map((label, index) => (index % every === 0 && fits(label, positions[index]) ? label : null));
}

// The indexes of the values that no line reaches, because they are between gaps. In uPlot's columns, null is a gap, and
// undefined is a position that belongs only to other series.
function isolated(values) {
  const ownIndexes = [...values.keys()].filter((index) => values[index] !== undefined);
  const hasValue = (position) => !isUnknown(values[ownIndexes[position]]);
  return ownIndexes.filter((_, position) => hasValue(position) && !hasValue(position - 1) && !hasValue(position + 1));
}

function shortened(text, width) {
  let end = Math.min(text.length, 200);
  while (end > 1 && widthOf([`${text.slice(0, end)}…`]) > width) end -= 1;
  return end < text.length ? `${text.slice(0, end)}…` : text;
}

// Returns the function that formats a value in uPlot's legend.
const legendValue = (format) => (_, value) => (isUnknown(value) ? "" : format(value));

function seriesOptions(label, index, { names, isBytes, isScatter }) {
  const stroke = cssValue(colorName(index));
  const points = {
    show: (plot, number) => isScatter || plot.data[number].filter((value) => !isUnknown(value)).length < 3,
    filter: (plot, number, areAllShown) => (areAllShown ? null : isolated(plot.data[number])),
    fill: stroke,
    size: 5,
  };
  const common = { label, stroke, value: legendValue(isBytes ? size : valueLabel), points };
  if (isScatter) return { ...common, paths: () => null };

  const fill = names.length === 1 ? `${stroke}22` : undefined;
  return { ...common, width: 2, dash: DASHES[Math.floor(index / COLORS)], fill };
}

// The range of the x axis. A single position gets a margin on both sides.
function xRange(xs, low, high, isTime) {
  if (xs[0] !== xs.at(-1)) return [low, high];

  const center = xs[0] ?? Date.now() / 1000;
  const margin = isTime ? MINUTE : 1;
  return [center - margin, center + margin];
}

// The range of the y axis. It includes zero, and leaves some room beyond the values.
function yRange(low, high) {
  const bottom = Math.min(0, low * 1.1);
  if (high > 0) return [bottom, high * 1.1];
  return [bottom, low < 0 ? 0 : 1];
}

function axisStyle() {
  return {
    stroke: cssValue("--muted"),
    grid: { stroke: cssValue("--line"), width: 1 },
    ticks: { show: false },
    font: FONT,
    labelFont: FONT,
    labelSize: 20,
  };
}

function xAxis({ x, isTime, hasIntegerX }, width) {
  function values(plot, ticks, _axisIndex, _space, step) {
    const span = plot.scales.x.max - plot.scales.x.min;
    const labels = ticks.map((tick) => (isTime ? timeLabel(tick, step, span) : tickLabel(tick)));
    return thinned(plot, ticks, labels);
  }

  const axis = { ...axisStyle(), label: shortened(x, width / 2), size: 26, space: 70, grid: { show: false }, values };
  if (isTime) axis.incrs = TIME_STEPS;
  else if (hasIntegerX) axis.incrs = INTEGER_STEPS;
  return axis;
}

function yAxis({ y, isBytes, hasIntegerY }) {
  const axis = {
    ...axisStyle(),
    label: shortened(y, HEIGHT - 70),
    size: (_, labels) => widthOf(labels ?? []) + 14,
    values: (_, ticks) => ticks.map(isBytes ? size : tickLabel),
  };
  if (hasIntegerY) axis.incrs = isBytes ? BYTE_STEPS : INTEGER_STEPS;
  return axis;
}

export class Chart {
  element = h("div", { className: "chart" });
  #plot = null;
  #shape = null;

  // The chart releases its resources when `signal` is aborted.
  constructor(signal) {
    const fitWidth = () => {
      if (this.#plot && this.#plot.width !== this.#width) this.#rebuild();
    };
    const observer = new ResizeObserver(() => requestAnimationFrame(fitWidth));
    observer.observe(this.element);

    const recolor = () => {
      if (this.#plot) this.#rebuild();
    };
    dark.addEventListener("change", recolor, { signal });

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
    this.options = {
      names: series.map(([name]) => name),
      x,
      y,
      isTime,
      isBytes,
      isScatter,
      hasIntegerX: isInteger(xs),
      hasIntegerY: this.data.slice(1).every(isInteger),
    };

    const shape = JSON.stringify(this.options);
    if (shape === this.#shape) this.#plot?.setData(this.data);
    else this.#rebuild();
    this.#shape = shape;
  }

  #rebuild() {
    this.#plot?.destroy();
    const { options } = this;
    const { names, x, isTime } = options;
    const xLabel = isTime ? (seconds) => formatTime(seconds * 1000).slice(0, 19) : valueLabel;
    const series = names.map((label, index) => seriesOptions(label, index, options));
    const settings = {
      width: this.#width,
      height: HEIGHT,
      padding: [12, 24, 0, 0],
      scales: {
        x: { time: isTime, range: (plot, low, high) => xRange(plot.data[0], low, high, isTime) },
        y: { range: (_, low, high) => yRange(low, high) },
      },
      axes: [xAxis(options, this.#width), yAxis(options)],
      series: [{ label: x, value: legendValue(xLabel) }, ...series],
      tzDate: (seconds) => uPlot.tzDate(new Date(seconds * 1000), "Etc/UTC"),
      cursor: { drag: { x: false, y: false } },
    };
    this.#plot = new uPlot(settings, this.data, this.element);
  }
}

// Horizontal bars, one per line, so that their labels cannot overlap. `bars` is a list of [label, number of its series,
// value]. Consecutive bars with the same label form a group.
export function barChart(bars, seriesNames, { x, y, series: title }) {
  const values = bars.map(([, , value]) => value ?? 0);
  const low = Math.min(0, ...values);
  const high = Math.max(0, ...values);
  const fractionOf = (value) => (value - low) / (high - low || 1);
  const isGrouped = title !== undefined;
  const label = (text, role) => h("span", { role, title: text }, text);

  function row([text, series, value], index) {
    const isContinued = isGrouped && bars[index - 1]?.[0] === text;
    return h(
      "div",
      { className: isContinued ? "continued" : "", role: "row" },
      label(isContinued ? "" : text, "rowheader"),
      isGrouped && label(seriesNames[series], "rowheader"),
      bar(fractionOf(Math.min(0, value)), fractionOf(Math.max(0, value)), `var(${colorName(series)})`),
      h("span", { className: "number", role: "cell" }, value === null ? "null" : valueLabel(value)),
    );
  }

  const titles = isGrouped ? [x, title, y] : [x, y];
  const header = h(
    "div",
    { className: "axes", role: "row" },
    titles.map((text) => label(text, "columnheader")),
  );
  return h(
    "div",
    { className: `bars ${isGrouped ? "grouped" : ""}`, role: "table", ariaLabel: `${y} by ${x}` },
    header,
    bars.map(row),
  );
}
