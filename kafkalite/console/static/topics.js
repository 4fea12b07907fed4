// Topics: the store's throughput and contents.
import { Chart } from "./chart.js";
import { count, h, panel, size, table, tiles } from "./dom.js";

export function show(container, state) {
  const summary = h("div");
  const chartArea = h("div", { className: "chart" });
  const list = h("div");
  const search = h("input", { type: "search", placeholder: "Find a topic", ariaLabel: "Find a topic", oninput: () => update(state) });
  container.append(summary, panel("Records per second", chartArea), panel("Topics", search, list));
  const chart = new Chart(chartArea);

  function update({ view, history }) {
    const hasSizes = view.bytes_per_s !== null;
    const rate = hasSizes ? "Records/s" : "Offsets/s";
    summary.replaceChildren(tiles({
      [rate]: count(view.records_per_s),
      "Bytes/s": size(view.bytes_per_s),
      "Commits/s": count(view.commits_per_s),
      "Flush": view.flush_ms ? `${view.flush_ms.toFixed(1)} ms` : null,
      "Topics": count(view.topic_count),
      "On disk": size(view.journal_bytes),
    }));
    chart.draw(history.map((one) => one.time), { "records/s": history.map((one) => one.records_per_s) });
    const needle = search.value.toLowerCase();
    const rows = view.topics.filter((one) => one.topic.toLowerCase().includes(needle));
    const focused = list.querySelector("a:focus")?.textContent;
    const columns = [
      ["Topic", (one) => h("a", { href: `#messages/${encodeURIComponent(one.topic)}` }, one.topic), "name"],
      ["Partitions", (one) => count(one.partitions), "number wide"],
      ["Records", (one) => count(one.records) ?? `${count(one.offsets)} offsets`, "number"],
      ["Size", (one) => size(one.bytes), "number"],
      [rate, (one) => count(one.records_per_s), "number"],
      ["Bytes/s", (one) => size(one.bytes_per_s), "number wide"],
    ].filter(([title]) => hasSizes || !["Size", "Bytes/s"].includes(title));
    list.replaceChildren(
      rows.length ? table(columns, rows) : h("p", { className: "empty" }, view.topics.length ? "No matching topics." : "There are no topics yet."),
      h("p", { className: "note" },
        view.topic_count > view.topics.length ? `Showing the ${view.topics.length} busiest of ${count(view.topic_count)} topics. ` : "",
        hasSizes || !view.topics.length ? "" : "A Kafka cluster does not report topic sizes or record counts. Offsets and rates include transaction markers."));
    if (focused) [...list.querySelectorAll("a")].find((link) => link.textContent === focused)?.focus();
  }

  return { update };
}
