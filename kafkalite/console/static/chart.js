// uPlot charts that adapt to the page's width and color scheme.
import { count, formatTime } from "./dom.js";

const color = (name) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();
const dark = matchMedia("(prefers-color-scheme: dark)");
const HEIGHT = 190;

const [MINUTE, HOUR, DAY] = [60, 3600, 86400];
const STEPS = [1, 5, 10, 30, MINUTE, 5 * MINUTE, 10 * MINUTE, 30 * MINUTE, HOUR, 2 * HOUR, 6 * HOUR, 12 * HOUR, DAY, 7 * DAY, 14 * DAY, 30 * DAY, 365 * DAY, 3650 * DAY];

// The tick increments of an integer axis.
const INTEGER_STEPS = Array.from({ length: 16 }, (_, power) => [1, 2, 5].map((digit) => digit * 10 ** power)).flat();

// Tick labels in UTC, like all times on the page, with the precision that the tick increment needs.
function times(_, ticks, axis, space, increment) {
  const [begin, end] = increment >= DAY ? [0, 10] : increment >= MINUTE ? [11, 16] : [11, 19];
  return ticks.map((tick) => formatTime(tick * 1000).slice(begin, end));
}

export class Chart {
  // `format` formats the values of the y axis.
  constructor(container, format = count) {
    this.container = container;
    this.format = format;
    this.names = null;
    new ResizeObserver(() => this.plot?.setSize({ width: container.clientWidth, height: HEIGHT })).observe(container);
    dark.addEventListener("change", () => this.names && this.rebuild());
  }

  // xs are ascending numbers; lines is {name: values}. With kind "label", `labels` names the x values.
  draw(xs, lines, { kind = "time", labels = [], bars = false } = {}) {
    const names = JSON.stringify([Object.keys(lines), kind, labels, bars]);
    this.data = [xs, ...Object.values(lines)];
    this.options = { names: Object.keys(lines), kind, labels, bars };
    if (names !== this.names) this.rebuild();
    else this.plot.setData(this.data);
    this.names = names;
  }

  rebuild() {
    this.plot?.destroy();
    const { names, kind, labels, bars } = this.options;
    const axis = { stroke: color("--muted"), grid: { stroke: color("--line"), width: 1 }, ticks: { show: false }, font: "12px system-ui" };
    const labelOf = (value) => labels[value] ?? "";
    const legendValue = (_, value) => (value === null || value === undefined ? "–" : this.format(value));
    const x = kind === "label" ? { values: (_, values) => values.map(labelOf), incrs: [1, 2, 5, 10, 20, 50, 100, 200, 500] } : kind === "time" ? { values: times, space: 80, incrs: STEPS } : {};
    const series = names.map((name, index) => {
      const stroke = color(`--series-${(index % 8) + 1}`);
      const paths = bars ? uPlot.paths.bars({ size: [0.7, 60] }) : undefined;
      return { label: name, stroke, fill: names.length === 1 ? stroke + (bars ? "cc" : "22") : undefined, width: 2, value: legendValue, paths, points: { show: false } };
    });
    this.plot = new uPlot({
      width: this.container.clientWidth || 300,
      height: HEIGHT,
      padding: [null, 32, null, null], // room for the last tick label
      scales: { x: { time: kind === "time", ...(bars ? { range: (_, low, high) => [low - 0.5, high + 0.5] } : {}) }, y: { range: (_, low, high) => [Math.min(0, low), high > 0 ? high * 1.1 : 1] } },
      axes: [{ ...axis, ...x, size: 30, grid: { show: false } }, { ...axis, size: 70, ...(this.format === count ? { incrs: INTEGER_STEPS } : {}), values: (_, values) => values.map((value) => this.format(value)) }],
      series: [kind === "label" ? { label: "x", value: (_, value) => labelOf(value) } : kind === "time" ? { label: "time", value: (_, value) => (value ? formatTime(value * 1000).slice(0, 19) : "–") } : { label: "x" }, ...series],
      tzDate: (seconds) => uPlot.tzDate(new Date(seconds * 1000), "Etc/UTC"),
      cursor: { drag: { x: false, y: false } },
    }, this.data, this.container);
  }
}
