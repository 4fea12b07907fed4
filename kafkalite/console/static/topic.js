// The page of a topic: its summary, its tabs, and the dialogs that change or delete it.
import { request } from "./api.js";
import { showDeadLetters } from "./dead_letters.js";
import { ask, facts, notify, warning } from "./dialog.js";
import {
  badge,
  bar,
  button,
  code,
  empty,
  field,
  h,
  heading,
  href,
  input,
  note,
  panel,
  patch,
  select,
  table,
  tiles,
} from "./dom.js";
import { count, duration, formatTime, names, plural, rate, size } from "./format.js";
import { groupList } from "./groups.js";
import { rendered } from "./highlight.js";
import { listing, outageAlert } from "./listing.js";
import { append, showRecords } from "./records.js";
import { showError } from "./route.js";
import { showSchemasOf } from "./schemas.js";

// Each tab has a title, a function that fills its container, and the field of the topic that has its count.
const TABS = new Map([
  ["records", ["Records", showRecords]],
  ["dead-letters", ["Dead letters", showDeadLetters]],
  ["partitions", ["Partitions", showPartitions, "partitions"]],
  [
    "groups",
    ["Groups", (container, route, name) => container.append(panel(null, groupList(route, name))), "group_count"],
  ],
  ["settings", ["Settings", showSettings]],
  ["schema", ["Schema", showSchemasOf]],
  ["scheduled", ["Scheduled", showScheduled, "scheduled"]],
]);
const UNLIMITED = 2 ** 62;
const deadLetterTopics = new Set(); // those in which this page has seen a dead letter

export function show(container, route) {
  const [, name, requestedTab] = route.path;
  const tab = TABS.has(requestedTab) ? requestedTab : "records";
  const summary = h("div", { className: "summary" });
  const tabs = h("nav", { className: "tabs", ariaLabel: "Tabs" });
  const content = h("div");
  const actions =
    route.about.write &&
    h(
      "div",
      { className: "buttons" },
      button("Append record", () => append(route, name), "main"),
      button("Delete topic", () => remove(route, name).catch(showError), "danger quiet"),
    );
  let info = {};

  function drawTabs() {
    const shown = [...TABS].filter(([id]) => id !== "dead-letters" || id === tab || deadLetterTopics.has(name));
    const links = shown.map(([id, [title, , countField]]) => {
      const total = info[countField] ? h("span", { className: "count" }, count(info[countField])) : null;
      return h("a", { href: href(["topics", name, id]), ariaCurrent: id === tab ? "page" : null }, title, total);
    });
    patch(tabs, links);
  }

  const outage = tab === "groups" ? "" : outageAlert(route); // The list of groups has an alert of its own.
  container.append(heading(name, ["Topics", "#topics"], actions), outage, summary, tabs, content);
  drawTabs();
  route.poll(
    "topic",
    () => ({ topic: name }),
    (result) => {
      info = result;
      drawTabs();
      patch(
        summary,
        tiles(
          {
            "Records": count(info.records),
            "Offsets": count(info.offsets),
            "Size": size(info.bytes),
            [info.bytes === null ? "Offsets/s" : "Records/s"]: rate(info.records_per_s),
            "Cleanup": info.cleanup_policy === "" ? "none" : info.cleanup_policy,
            "Retention": info.cleanup_policy?.includes("delete") ? retention(info) : null,
            "Hidden by an open transaction": info.uncommitted ? plural(info.uncommitted, "offset") : null,
          },
          "facts",
        ),
        Boolean(info.delete_finished) &&
          note(
            "This topic deletes finished jobs (",
            code("delete.finished"),
            "): a record is removed once all groups have finished it.",
          ),
      );
    },
  );

  const [, showTab] = TABS.get(tab);
  showTab(content, route, name, () => {
    deadLetterTopics.add(name);
    drawTabs();
  });
}

function retention({ retention_ms: time, retention_bytes: bytes, delete_finished: deletesFinished }) {
  const limits = [];
  if (deletesFinished) limits.push("until finished");
  if (time >= 0) limits.push(duration(time));
  if (bytes >= 0) limits.push(`${size(bytes)} per partition`);
  return limits.length ? limits.join(" or ") : "forever";
}

async function remove(route, name) {
  const [info, { totals }] = await Promise.all([
    request("topic", { topic: name }, route.signal),
    request("partitions", { topic: name }, route.signal),
  ]);
  const typed = input({ required: true });
  const contents =
    totals.records === null ? `up to ${plural(totals.offsets, "record")}` : plural(totals.records, "record");
  await ask({
    title: `Delete the topic ${name}?`,
    action: "Delete topic",
    isDestructive: true,
    body: [
      h("p", {}, "This cannot be undone. It deletes:"),
      facts(
        `${contents} in ${plural(info.partitions, "partition")}`,
        info.scheduled > 0 && plural(info.scheduled, "scheduled record"),
        info.group_count > 0 &&
          `its offsets in ${plural(info.group_count, "group")}: ${names(info.groups, info.group_count)}`,
        info.group_count === null && "its offsets in all groups",
      ),
      warning(info.resend_warning),
      name.startsWith("_") &&
        h(
          "p",
          { className: "alert" },
          "This looks like an internal topic. Schemas or persistent queries may depend on it.",
        ),
      field("Type the topic's name to confirm", typed),
    ],
    async submit() {
      if (typed.value.trim() !== name) throw new Error(`Type ${name} to confirm.`);
      await request("delete_topic", { topic: name, topic_id: info.topic_id });
      notify(`Deleted the topic ${name}.`);
      route.go(["topics"]);
    },
  });
}

// Partitions

function showPartitions(container, route, name) {
  const offsets = (row) => row.end_offset - row.start_offset;
  const recordsHref = (row) => href(["topics", name, "records"], { partition: row.partition });
  const list = listing(route, "partitions", {
    args: () => ({ topic: name }),
    tools: route.about.write && button("Add partitions", () => addPartitions(route, name).catch(showError)),
    columns({ rows, totals }) {
      const largest = Math.max(1, ...rows.map((row) => row.records ?? offsets(row)));
      return [
        ["Partition", (row) => h("a", { href: recordsHref(row) }, String(row.partition)), "", "partition"],
        ["Start offset", (row) => String(row.start_offset), "number wide", "start_offset"],
        ["End offset", (row) => String(row.end_offset), "number", "end_offset"],
        totals.records === null
          ? ["Offsets", (row) => count(offsets(row)), "number"]
          : ["Records", (row) => count(row.records), "number", "records"],
        ["", (row) => bar(0, (row.records ?? offsets(row)) / largest), "bar wide"],
        rows[0].size_bytes !== null && ["Size", (row) => size(row.size_bytes), "number", "size_bytes"],
      ];
    },
    onOpen: (row) => {
      location.hash = recordsHref(row);
    },
    nothing: () => "This topic has no partitions.",
  });
  container.append(panel(null, list));
}

async function addPartitions(route, name) {
  const info = await request("topic", { topic: name }, route.signal);
  const total = input({ type: "number", min: info.partitions + 1, value: info.partitions + 1, required: true });
  await ask({
    title: `Add partitions to ${name}`,
    action: "Continue",
    body: field(`New number of partitions (now ${count(info.partitions)})`, total),
    submit: () =>
      ask({
        title: `Change ${name} from ${count(info.partitions)} to ${count(total.valueAsNumber)} partitions?`,
        action: "Add partitions",
        isDestructive: true,
        body: facts("Partitions cannot be removed again.", [
          "Existing records do not move, so new records of a key may go to another partition than its earlier ones. ",
          code("kafkalite topic repartition"),
          " keeps them together.",
        ]),
        async submit() {
          await request("add_partitions", { topic: name, topic_id: info.topic_id, partitions: total.valueAsNumber });
          notify(`${name} now has ${plural(total.valueAsNumber, "partition")}.`);
          route.refresh();
        },
      }),
  });
}

// Settings

const isChanged = (setting) => setting.default !== null && setting.value !== setting.default;

// A time or a size in familiar units.
function meaning(name, text) {
  const value = Number(text);
  const isTime = name.endsWith(".ms");
  if (!text.trim() || !Number.isInteger(value) || !(isTime || name.endsWith(".bytes"))) return null;
  if (value === -1 || value > UNLIMITED) return "unlimited";
  if (value < 1000) return null;
  return isTime ? duration(value) : size(value);
}

function showSettings(container, route, name) {
  const list = listing(route, "settings", {
    args: () => ({ topic: name }),
    searchLabel: "Find a setting",
    columns: ({ topic_id: id }) => [
      [
        "Setting",
        (setting) => [
          code(setting.name),
          isChanged(setting) && [" ", badge("changed")],
          h("span", { className: "description" }, setting.description),
        ],
        "name",
        "name",
      ],
      [
        "Value",
        (setting) => [
          code(setting.value),
          h("span", { className: "description" }, meaning(setting.name, setting.value)),
        ],
        "name setting",
      ],
      route.about.write && [
        "",
        (setting) =>
          h(
            "button",
            {
              type: "button",
              className: "small",
              ariaLabel: `Edit ${setting.name}`,
              onclick: () => edit(route, name, id, setting),
            },
            "Edit",
          ),
        "number",
      ],
    ],
    nothing: () => "This user may not see the settings.",
  });
  container.append(panel(null, list));
}

// What a change of a setting deletes, if anything.
function loss({ name, value: old }, value) {
  const added = (policy) => value.includes(policy) && !old.includes(policy);
  const isLower = Number(value) >= 0 && (Number(old) < 0 || Number(value) < Number(old));
  if (name === "cleanup.policy" && added("compact")) {
    return "All but the latest record of each key will be deleted permanently.";
  }
  if (name === "cleanup.policy" && added("delete")) {
    return "Records that exceed retention.ms or retention.bytes will be deleted permanently.";
  }
  if (name === "delete.finished" && value !== old && value.trim().toLowerCase() !== "false") {
    return "Records that all groups have finished will be deleted permanently.";
  }
  if (name === "retention.ms" && isLower) {
    return `Records older than ${duration(Number(value))} will be deleted permanently, if the cleanup policy includes delete.`;
  }
  if (name === "retention.bytes" && isLower) {
    return `The oldest records beyond ${size(Number(value))} per partition will be deleted permanently, if the cleanup policy includes delete.`;
  }
  if (/^(delete\.retention|m..\.compaction\.lag)\.ms$/.test(name) && isLower) {
    return "Compaction will delete records sooner.";
  }
  return null;
}

function edit(route, topic, id, setting) {
  const { name, choices } = setting;
  const hint = note(meaning(name, setting.value));
  const explain = () => patch(hint, meaning(name, control.value));
  const control = choices.length
    ? select(
        [...new Set([...choices, setting.value])].map((choice) => [choice, choice || "(empty)"]),
        { value: setting.value },
      )
    : input({ value: setting.value, oninput: explain });
  const reset =
    setting.default !== null &&
    button(
      `Use the default: ${setting.default || "(empty)"}`,
      () => {
        control.value = setting.default;
        explain();
      },
      "small",
    );

  async function save() {
    await request("alter_topic", { topic, topic_id: id, setting: name, before: setting.value, value: control.value });
    notify(`Changed ${name} of ${topic}.`);
    route.refresh();
  }

  ask({
    title: `Edit ${name} of ${topic}`,
    action: "Save",
    body: [note(setting.description), field("Value", control), hint, h("div", {}, reset)],
    submit() {
      const lost = control.value.trim() && loss(setting, control.value);
      if (!lost) return save();
      return ask({
        title: `Change ${name} of ${topic}?`,
        action: "Change setting",
        isDestructive: true,
        body: [h("p", {}, "From ", code(setting.value), " to ", code(control.value), "."), h("p", {}, lost)],
        submit: save,
      });
    },
  });
}

// Scheduled records

function cancelScheduled(topic, record) {
  return ask({
    title: "Remove this record from the schedule?",
    action: "Remove record",
    isDestructive: true,
    body: [
      h("p", {}, "It will not be delivered. This cannot be undone."),
      facts(`Due at ${formatTime(record.due)}`, ["Key: ", rendered(record.key)], ["Value: ", rendered(record.value)]),
    ],
    async submit() {
      await request("cancel_scheduled", { topic, schedule_id: record.id });
      notify("Canceled the record.");
    },
  });
}

function showScheduled(container, route, name) {
  const body = h("div");
  container.append(panel(null, body));
  const columns = [
    ["Due", (record) => formatTime(record.due).slice(0, -4), "time"],
    ["In", (record) => (record.due > Date.now() ? duration(record.due - Date.now()) : "overdue"), "meta"],
    ["Partition", (record) => String(record.partition), "number partition"],
    ["Key", (record) => rendered(record.key), "key"],
    ["Value", (record) => rendered(record.value), "value"],
  ];
  if (route.about.write) {
    columns.push(["", (record) => button("Cancel delivery", () => cancelScheduled(name, record), "small"), "number"]);
  }

  function draw({ rows, total }) {
    const content = rows.length
      ? h("div", { className: "records" }, table(columns, rows))
      : empty("No records are scheduled. A kafkalite store keeps those that are sent with a delay until they are due.");
    patch(
      body,
      content,
      total > rows.length && note(`Showing the ${count(rows.length)} of ${count(total)} that are due first.`),
    );
  }

  route.poll("scheduled", () => ({ topic: name }), draw);
}
