// The list of groups, the page of one group, and the reset of its offsets.
import { request } from "./api.js";
import { Chart } from "./chart.js";
import { ask, facts, notify, warning } from "./dialog.js";
import {
  badge,
  button,
  field,
  h,
  heading,
  href,
  input,
  link,
  note,
  panel,
  patch,
  select,
  table,
  tiles,
  timeInput,
} from "./dom.js";
import { count, duration, names, plural, rate } from "./format.js";
import { listing, outageAlert } from "./listing.js";

const POSITIONS = [
  ["earliest", "the earliest offset"],
  ["latest", "the latest offset"],
  ["time", "a time (UTC)"],
  ["offset", "an offset"],
  ["shift", "the current offset, shifted"],
];
const MAX_PREVIEW_ROWS = 200;

const stateBadge = (state) => badge(state, { Stable: "", Empty: "neutral", Stalled: "bad" }[state] ?? "warning");

// The age of a partition's oldest unprocessed record, and what keeps it there.
function oldestRecord(partition) {
  if (partition.age_seconds === null) return null;
  return h(
    "span",
    {},
    partition.stalled_since_ms !== null && [badge("stalled", "bad"), " "],
    partition.failed_attempts > 0 && [badge(plural(partition.failed_attempts, "failure"), "warning"), " "],
    duration(partition.age_seconds * 1000),
  );
}

export function show(container, route) {
  if (route.path[1]) {
    showGroup(container, route, route.path[1]);
    return;
  }
  const lag = lagChart(route);
  container.append(heading("Groups"), panel(null, groupList(route, null, lag.draw)), lag.element);
}

function lagChart(route) {
  const chart = new Chart(route.signal);
  const element = panel("Lag", chart.element);
  element.hidden = true;

  function draw({ history: { time, lags } }) {
    const hasValues = lags.some(([, values]) => values.some((value) => value !== null));
    element.hidden = time.length < 2 || !hasValues;
    if (!element.hidden) chart.draw(time, lags, { x: "Time (UTC)", y: "Lag (offsets)" });
  }

  return { element, draw };
}

// All groups, or those that read a topic.
export function groupList(route, topic, onLoad) {
  return listing(route, "groups", {
    args: () => ({ topic }),
    searchLabel: "Find a group",
    columns: ({ status }) => [
      ["Group", (row) => link("groups", row.group), "name", "group"],
      ["State", (row) => stateBadge(status.error ? "Unknown" : row.state), "", "state"],
      ["Type", (row) => row.type, "wide", "type"],
      ["Members", (row) => count(row.members), "number wide", "members"],
      [topic ? "Lag in this topic" : "Lag", (row) => (row.partitions ? count(row.lag) : null), "number", "lag"],
      !topic && ["Offsets/s", (row) => rate(Math.max(0, row.records_per_s)), "number wide", "records_per_s"],
    ],
    onOpen: (row) => route.go(["groups", row.group]),
    nothing({ status }) {
      if (status.age === null) return ""; // The first sample is not complete yet.
      return topic ? "No group reads this topic." : "There are no groups yet.";
    },
    onLoad,
  });
}

// The committed offset of a partition, as a link to the records from there on.
function committedLink({ topic, partition, committed }) {
  if (committed === null) return null;
  const target = href(["topics", topic, "records"], { partition, from: "offset", offset: committed });
  return h("a", { href: target }, String(committed));
}

function offsetList(route, group) {
  return listing(route, "offsets", {
    args: () => ({ group }),
    columns: ({ type }) => [
      ["Topic", (row) => link("topics", row.topic), "name", "topic"],
      ["Partition", (row) => String(row.partition), "number", "partition"],
      [type === "Share" ? "Start offset" : "Committed", committedLink, "number", "committed"],
      ["End offset", (row) => String(row.end), "number wide", "end"],
      ["Lag", (row) => count(row.lag), "number", "lag"],
      ["Oldest record", oldestRecord, "number", "age_seconds"],
      ...(type === "Share"
        ? [
            ["In flight", (row) => count(row.in_flight), "number wide", "in_flight"],
            ["Delayed", (row) => count(row.delayed), "number wide", "delayed"],
          ]
        : [["Member", (row) => row.owner, "wide name", "owner"]]),
    ],
    nothing: () => "This group has no offsets in a topic that this user may see.",
  });
}

function memberList(route, group) {
  return listing(route, "members", {
    args: () => ({ group }),
    prefix: "members_",
    columns: () => [
      ["Member", (row) => row.member, "name", "member"],
      ["Client", (row) => row.client || null, "wide name", "client"],
      ["Host", (row) => row.host || null, "name", "host"],
      ["PID", (row) => row.pid?.toString() ?? null, "number", "pid"],
      ["Partitions", (row) => count(row.partitions), "number", "partitions"],
    ],
    nothing: () => "This group has no active members.",
  });
}

function showGroup(container, route, group) {
  const summary = h("div", { className: "summary" });
  const actions = h("div", { className: "buttons" });
  const lag = lagChart(route);
  const hints = h("div");
  const offsets = panel("Offsets", offsetList(route, group));
  const members = panel("Members", memberList(route, group));
  let latest = null;
  let hasOutage = false;
  const outage = outageAlert(route, (isDown) => {
    hasOutage = isDown;
    if (latest) drawSummary(latest);
  });
  const title = heading(group, ["Groups", "#groups"], actions);
  container.append(title, outage, summary, hints, lag.element, offsets, members);

  function drawSummary(info) {
    patch(
      summary,
      tiles(
        {
          State: stateBadge(hasOutage ? "Unknown" : info.state),
          Type: info.type,
          Members: count(info.members),
          Lag: info.partitions ? count(info.lag) : null,
          Assignor: info.assignor || null,
        },
        "facts",
      ),
    );
  }

  route.poll(
    "group",
    () => ({ group }),
    (info) => {
      latest = info;
      drawSummary(info);
      patch(hints, info.hints.length > 0 && panel("Why it is behind", facts(...info.hints)));
      patch(
        actions,
        route.about.write && [
          button("Reset offsets", () => reset(route, group, info), "main"),
          button("Delete group", () => remove(route, group, info), "danger quiet"),
        ],
      );
      lag.draw(info);
    },
  );
}

const membersWarning = ({ members }) =>
  members > 0 &&
  h(
    "p",
    { className: "alert" },
    `This group has ${plural(members, "active member")}. Stop its consumers first, or the change is refused.`,
  );

function remove(route, group, info) {
  const topics = info.topics.length ? ` of ${names(info.topics)}` : "";
  ask({
    title: `Delete the group ${group}?`,
    action: "Delete group",
    isDestructive: true,
    body: [
      membersWarning(info),
      warning(info.resend_warning),
      facts(
        `This deletes its offsets in ${plural(info.partitions, "partition")}${topics}.`,
        "A consumer that joins it again starts as in a new group, and may process records again or skip some.",
      ),
    ],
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
  const to = select(POSITIONS, { onchange: showValueField });

  function showValueField() {
    for (const [name, element] of Object.entries(values)) element.hidden = name !== to.value;
  }

  showValueField();
  ask({
    title: `Reset the offsets of ${group}`,
    action: "Preview",
    body: [
      membersWarning(info),
      h("div", { className: "fields" }, field("Topic", topic, "broad"), field("Partition", partition, "narrow")),
      h("div", { className: "fields" }, field("Reset to", to), Object.values(values)),
    ],
    async submit() {
      const value = values[to.value]?.lastChild.value ?? "";
      const changes = await request("preview_reset", {
        group,
        to: to.value,
        value,
        topic: topic.value || null,
        partition: partition.value ? partition.valueAsNumber : null,
      });
      return confirmReset(route, group, info, changes);
    },
  });
}

function confirmReset(route, group, info, changes) {
  const sum = (offsetsOf) => changes.reduce((total, change) => total + offsetsOf(change), 0);
  const repeated = sum((change) => Math.max(0, -change.shift));
  const skipped = sum((change) => Math.max(0, change.shift));
  const deleted = sum((change) => change.deleted);

  let largest = changes;
  if (changes.length > MAX_PREVIEW_ROWS) {
    largest = changes.toSorted((a, b) => Math.abs(b.shift) - Math.abs(a.shift)).slice(0, MAX_PREVIEW_ROWS);
  }
  const signed = (number) => (number > 0 ? `+${count(number)}` : count(number));
  const preview = table(
    [
      ["Topic", (change) => change.topic, "name"],
      ["Partition", (change) => String(change.partition), "number"],
      ["Current", (change) => change.committed?.toString(), "number"],
      ["New", (change) => h("b", {}, String(change.offset)), "number"],
      ["Change", (change) => signed(change.shift + change.deleted), "number wide"],
      ["New lag", (change) => count(change.lag), "number wide"],
    ],
    largest,
  );

  return ask({
    title: `Reset ${plural(changes.length, "partition")} of ${group}?`,
    action: "Reset offsets",
    isDestructive: true,
    body: [
      membersWarning(info),
      warning(info.resend_warning),
      facts(
        repeated > 0 && `The group goes back by ${plural(repeated, "offset")}, and processes their records again.`,
        skipped > 0 && `The group skips ${plural(skipped, "offset")}, and never processes their records.`,
        deleted > 0 &&
          `${plural(deleted, "offset")} that the group had not read ${deleted === 1 ? "was" : "were"} already deleted.`,
        !repeated && !skipped && "The group continues with the same records as it would have.",
        info.type === "Share" &&
          "A share group delivers all records from these offsets on, even those that it has already processed.",
      ),
      h("div", { className: "limited" }, preview),
      largest.length < changes.length && note(`Showing the ${count(largest.length)} largest changes.`),
    ],
    async submit() {
      await request("reset_offsets", { group, changes });
      notify(`Reset ${plural(changes.length, "partition")} of ${group}.`);
      route.refresh();
    },
  });
}
