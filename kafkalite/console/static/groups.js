// The list of groups, the page of one group, and the reset of its offsets.
import { request } from "./api.js";
import { Chart } from "./chart.js";
import { ask, facts, notify } from "./dialog.js";
import { badge, button, field, h, heading, href, input, link, note, panel, patch, select, table, tiles, timeInput } from "./dom.js";
import { count, duration, names, plural, rate } from "./format.js";
import { listing } from "./listing.js";

const POSITIONS = [["earliest", "the earliest offset"], ["latest", "the latest offset"], ["time", "a time (UTC)"], ["offset", "an offset"], ["shift", "the current offset, shifted"]];
const MAX_PREVIEW_ROWS = 200;

const stateBadge = (state) => badge(state, { Stable: "", Empty: "neutral", Stalled: "bad" }[state] ?? "warning");

// The age of a partition's oldest unprocessed record, and what keeps it there.
function oldestRecord(partition) {
  if (partition.age_seconds === null) return null;
  return h("span", {},
    partition.stalled_since_ms !== null && [badge("stalled", "bad"), " "],
    partition.failed_attempts > 0 && [badge(plural(partition.failed_attempts, "failure"), "warning"), " "],
    duration(partition.age_seconds * 1000));
}

export function show(container, route) {
  if (route.path[1]) return showGroup(container, route, route.path[1]);
  const lag = lagChart(route);
  return container.append(heading("Groups"), panel(null, groupList(route, null, lag.draw)), lag.element);
}

function lagChart(route) {
  const chart = new Chart(route.signal);
  const element = panel("Lag", chart.element);
  element.hidden = true;
  return { element, draw({ history: { time, lags } }) {
    element.hidden = time.length < 2 || !lags.some(([, values]) => values.some((value) => value !== null));
    if (!element.hidden) chart.draw(time, lags, { x: "Time (UTC)", y: "Lag (offsets)" });
  } };
}

// All groups, or those that read a topic.
export function groupList(route, topic, onLoad) {
  return listing(route, "groups", {
    args: () => ({ topic }),
    searchLabel: "Find a group",
    columns: () => [
      ["Group", (one) => link("groups", one.group), "name", "group"],
      ["State", (one) => stateBadge(one.state), "", "state"],
      ["Type", (one) => one.type, "wide", "type"],
      ["Members", (one) => count(one.members), "number wide", "members"],
      [topic ? "Lag in this topic" : "Lag", (one) => (one.partitions ? count(one.lag) : null), "number", "lag"],
      !topic && ["Offsets/s", (one) => rate(Math.max(0, one.records_per_s)), "number wide", "records_per_s"],
    ],
    onOpen: (one) => route.go(["groups", one.group]),
    nothing: ({ status }) => (status.age === null ? "" : topic ? "No group reads this topic." : "There are no groups yet."),
    onLoad,
  });
}

function showGroup(container, route, group) {
  const [summary, actions, lag] = [h("div", { className: "summary" }), h("div", { className: "buttons" }), lagChart(route)];
  const hints = h("div");
  const offsets = listing(route, "offsets", {
    args: () => ({ group }),
    columns: ({ type }) => [
      ["Topic", (one) => link("topics", one.topic), "name", "topic"],
      ["Partition", (one) => String(one.partition), "number", "partition"],
      [type === "Share" ? "Start offset" : "Committed", (one) => one.committed !== null
        && h("a", { href: href(["topics", one.topic, "records"], { partition: one.partition, from: "offset", offset: one.committed }) }, String(one.committed)) || null, "number", "committed"],
      ["End offset", (one) => String(one.end), "number wide", "end"],
      ["Lag", (one) => count(one.lag), "number", "lag"],
      ["Oldest record", oldestRecord, "number", "age_seconds"],
      ...(type === "Share"
        ? [["In flight", (one) => count(one.in_flight), "number wide", "in_flight"], ["Delayed", (one) => count(one.delayed), "number wide", "delayed"]]
        : [["Member", (one) => one.owner, "wide name", "owner"]]),
    ],
    nothing: () => "This group has no offsets in a topic that this user may see.",
  });
  const members = listing(route, "members", {
    args: () => ({ group }),
    prefix: "members_",
    columns: () => [
      ["Member", (one) => one.member, "name", "member"],
      ["Client", (one) => one.client || null, "wide name", "client"],
      ["Host", (one) => one.host || null, "name", "host"],
      ["PID", (one) => one.pid?.toString() ?? null, "number", "pid"],
      ["Partitions", (one) => count(one.partitions), "number", "partitions"],
    ],
    nothing: () => "This group has no active members.",
  });
  container.append(heading(group, ["Groups", "#groups"], actions), summary, hints, lag.element, panel("Offsets", offsets), panel("Members", members));
  route.poll("group", () => ({ group }), (info) => {
    patch(summary, tiles({ State: stateBadge(info.state), Type: info.type, Members: count(info.members), Lag: info.partitions ? count(info.lag) : null, Assignor: info.assignor || null }, "facts"));
    patch(hints, info.hints.length > 0 && panel("Why it is behind", facts(...info.hints)));
    patch(actions, route.about.write && [button("Reset offsets", () => reset(route, group, info), "main"), button("Delete group", () => remove(route, group, info), "danger quiet")]);
    lag.draw(info);
  });
}

const membersWarning = ({ members }) => members > 0
  && h("p", { className: "alert" }, `This group has ${plural(members, "active member")}. Stop its consumers first, or the change is refused.`);

function remove(route, group, info) {
  ask({
    title: `Delete the group ${group}?`,
    action: "Delete group",
    isDestructive: true,
    body: [membersWarning(info), facts(
      `This deletes its offsets in ${plural(info.partitions, "partition")}${info.topics.length ? ` of ${names(info.topics)}` : ""}.`,
      "A consumer that joins it again starts as in a new group, and may process records again or skip some.")],
    async submit() {
      await request("delete_group", { group, topics: info.topics });
      notify(`Deleted the group ${group}.`);
      route.go(["groups"]);
    },
  });
}

function reset(route, group, info) {
  const topic = select([["", "all topics"], ...info.topics.map((name) => [name, name])]);
  const partition = input({ type: "number", min: 0, placeholder: "all" });
  const values = {
    time: field("Time", timeInput()),
    offset: field("Offset", input({ inputMode: "numeric", value: "0" })),
    shift: field("Shift by (negative to go back)", input({ value: "-1" })),
  };
  const choose = () => Object.entries(values).forEach(([name, element]) => { element.hidden = name !== to.value; });
  const to = select(POSITIONS, { onchange: choose });
  choose();
  ask({
    title: `Reset the offsets of ${group}`,
    action: "Preview",
    body: [membersWarning(info), h("div", { className: "fields" }, field("Topic", topic, "broad"), field("Partition", partition, "narrow")), h("div", { className: "fields" }, field("Reset to", to), Object.values(values))],
    async submit() {
      const value = values[to.value]?.lastChild.value ?? "";
      const changes = await request("preview_reset", { group, to: to.value, value, topic: topic.value || null, partition: partition.value ? partition.valueAsNumber : null });
      return confirmReset(route, group, info, changes);
    },
  });
}

function confirmReset(route, group, info, changes) {
  const sum = (sign) => changes.reduce((total, one) => total + Math.max(0, sign * one.shift), 0);
  const [repeated, skipped, deleted] = [sum(-1), sum(1), changes.reduce((total, one) => total + one.deleted, 0)];
  const largest = changes.length > MAX_PREVIEW_ROWS ? changes.toSorted((a, b) => Math.abs(b.shift) - Math.abs(a.shift)).slice(0, MAX_PREVIEW_ROWS) : changes;
  return ask({
    title: `Reset ${plural(changes.length, "partition")} of ${group}?`,
    action: "Reset offsets",
    isDestructive: true,
    body: [
      membersWarning(info),
      facts(
        repeated > 0 && `The group goes back by ${plural(repeated, "offset")}, and processes their records again.`,
        skipped > 0 && `The group skips ${plural(skipped, "offset")}, and never processes their records.`,
        deleted > 0 && `${plural(deleted, "offset")} that the group had not read ${deleted === 1 ? "was" : "were"} already deleted.`,
        !repeated && !skipped && "The group continues with the same records as it would have.",
        info.type === "Share" && "A share group delivers all records from these offsets on, even those that it has already processed."),
      h("div", { className: "limited" }, table([
        ["Topic", (one) => one.topic, "name"],
        ["Partition", (one) => String(one.partition), "number"],
        ["Current", (one) => one.committed?.toString(), "number"],
        ["New", (one) => h("b", {}, String(one.offset)), "number"],
        ["Change", (one) => (one.shift + one.deleted > 0 ? "+" : "") + count(one.shift + one.deleted), "number wide"],
        ["New lag", (one) => count(one.lag), "number wide"],
      ], largest)),
      largest.length < changes.length && note(`Showing the ${count(largest.length)} largest changes.`),
    ],
    async submit() {
      await request("reset_offsets", { group, changes });
      notify(`Reset ${plural(changes.length, "partition")} of ${group}.`);
      route.refresh();
    },
  });
}
