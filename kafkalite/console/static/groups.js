// Groups: members, offsets and lag.
import { Chart } from "./chart.js";
import { count, h, panel, table } from "./dom.js";

export function show(container, state, { argument }) {
  const chartArea = h("div", { className: "chart" });
  const list = h("div");
  const details = h("div");
  container.append(panel("Lag over time", chartArea), panel("Groups", list), details);
  const chart = new Chart(chartArea);

  function update({ view, history }) {
    const names = view.groups.slice(0, 8).map((one) => one.group);
    chartArea.parentElement.hidden = !names.length;
    if (names.length) {
      const lines = names.map((name) => [name, history.map((one) => one.lags[name] ?? null)]);
      chart.draw(history.map((one) => one.time), Object.fromEntries(lines));
    }
    const focused = list.querySelector("a:focus")?.textContent;
    list.replaceChildren(view.groups.length ? table([
      ["Group", (one) => h("a", { href: `#groups/${encodeURIComponent(one.group)}` }, one.group), "name"],
      ["State", (one) => h("span", { className: `badge ${one.state.toLowerCase()}` }, one.state)],
      ["Type", (one) => one.type, "wide"],
      ["Members", (one) => count(one.members), "number"],
      ["Lag", (one) => count(one.lag), "number"],
      ["Records/s", (one) => count(one.records_per_s), "number wide"],
    ], view.groups) : h("p", { className: "empty" }, "There are no groups yet."),
    view.group_count > view.groups.length ? h("p", { className: "note" }, `Showing the ${view.groups.length} of ${count(view.group_count)} groups with the highest lag.`) : "");
    if (focused) [...list.querySelectorAll("a")].find((link) => link.textContent === focused)?.focus();
    const group = view.groups.find((one) => one.group === argument) ?? (argument ? null : view.groups[0]);
    details.replaceChildren(...(group ? describe(group) : []));
  }

  return { update };
}

function describe(group) {
  return [
    panel(`Members of ${group.group}`, group.member_list.length ? table([
      ["Member", (one) => one.id, "name"],
      ["Client", (one) => one.client || null, "wide"],
      ["Host", (one) => one.host || null],
      ["Partitions", (one) => count(one.partitions), "number"],
    ], group.member_list) : h("p", { className: "empty" }, "This group has no active members.")),
    panel(`Partitions of ${group.group}`, table([
      ["Topic", (one) => one.topic, "name"],
      ["Partition", (one) => String(one.partition), "number"],
      ["Committed", (one) => count(one.committed), "number"],
      ["End", (one) => count(one.end), "number wide"],
      ["Lag", (one) => count(one.lag), "number"],
      ["Member", (one) => one.owner, "wide name"],
    ], group.partitions)),
  ];
}
