// The cleaner: its activity, and each topic's retention settings.
import { Chart } from "./chart.js";
import { request, count, h, panel, size, table, tiles } from "./dom.js";

export function show(container, state, { showError }) {
  const summary = h("div");
  const chartArea = h("div", { className: "chart" });
  const list = h("div");
  const status = h("span", { className: "note", role: "status" });
  const button = h("button", { type: "button", onclick: clean }, "Clean now");
  const disk = panel("Journal size", chartArea);
  const topics = panel("Retention", list);
  const chart = new Chart(chartArea, size);
  let isLoaded = false;

  async function clean() {
    button.disabled = true;
    status.textContent = "Cleaning …";
    try {
      const report = await request("clean", {}, {});
      status.textContent = `${count(report.removed)} records removed, ${size(report.freed_bytes)} freed.`;
    } catch (error) {
      status.textContent = "";
      showError(error);
    }
    button.disabled = false;
  }

  async function describe() {
    const settings = await request("cleaning");
    list.replaceChildren(settings.topics.length ? table([
      ["Topic", (one) => one.topic, "name"],
      ["Policy", (one) => one.cleanup_policy],
      ["Retention time", (one) => duration(one.retention_ms), "number"],
      ["Retention size", (one) => (one.retention_bytes < 0 ? "unlimited" : size(one.retention_bytes)), "number"],
    ], settings.topics) : h("p", { className: "empty" }, "There are no topics yet."),
    settings.topic_count > settings.topics.length ? h("p", { className: "note" }, `Showing ${settings.topics.length} of ${count(settings.topic_count)} topics.`) : "");
  }

  function update({ view, history }) {
    const hasJournal = view.journal_bytes !== undefined;
    disk.hidden = !hasJournal;
    summary.replaceChildren(!hasJournal ? h("p", { className: "empty" }, "This cluster does not report its cleaner or its disk usage to this user. Use the cluster's own tools.") : tiles({
      "Cleaner": view.cleaning ? "running" : "idle",
      "Removed/s": count(view.removed_per_s),
      "Journal": size(view.journal_bytes),
      "Segments": count(view.segments),
      "Index": size(view.index_bytes),
    }));
    if (!isLoaded) {
      isLoaded = true;
      container.append(summary, ...(state.about.write && !state.about.is_remote ? [h("p", { className: "buttons" }, button, status)] : []), disk, topics);
      describe().catch(showError);
    }
    if (hasJournal) chart.draw(history.map((one) => one.time), { journal: history.map((one) => one.journal_bytes) });
  }

  return { update };
}

function duration(milliseconds) {
  if (milliseconds < 0) return "unlimited";
  const units = [["day", 86400000], ["hour", 3600000], ["minute", 60000], ["second", 1000], ["ms", 1]];
  const [name, length] = units.find(([, each]) => milliseconds >= each) ?? units.at(-1);
  const number = Math.round((milliseconds / length) * 10) / 10;
  return `${number} ${name}${number === 1 || name === "ms" ? "" : "s"}`;
}
