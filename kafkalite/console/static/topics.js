// The list of topics, and the dialog that creates one.
import { request } from "./api.js";
import { ask, notify } from "./dialog.js";
import { button, checkbox, field, h, heading, input, link, note, panel, patch, select, tiles } from "./dom.js";
import { count, rate, size } from "./format.js";
import { listing } from "./listing.js";
import * as topic from "./topic.js";

const RETENTIONS = [
  ["", "forever"],
  [3600000, "1 hour"],
  [86400000, "1 day"],
  [604800000, "7 days"],
  [2592000000, "30 days"],
];
const POLICIES = [
  ["", "default"],
  ["compact", "compact"],
  ["compact,delete", "compact and delete"],
];

export function show(container, route) {
  if (route.path[1]) {
    topic.show(container, route);
    return;
  }

  const summary = h("div");
  const footnote = note();
  const internal = checkbox("Show internal topics", {
    checked: Boolean(route.get("internal")),
    onchange: (event) => {
      route.set({ internal: event.target.checked && "1", page: "" });
      route.refresh();
    },
  });
  const isKafka = ({ totals }) => Boolean(totals?.topics) && totals.bytes_per_s === null;
  const rateTitle = (result) => (isKafka(result) ? "Offsets/s" : "Records/s");
  const createButton = route.about.write && button("Create topic", () => create(route), "main");

  const list = listing(route, "topics", {
    args: () => ({ internal: Boolean(route.get("internal")) }),
    searchLabel: "Find a topic",
    tools: internal,
    columns: (result) => [
      ["Topic", (row) => link("topics", row.topic), "name", "topic"],
      ["Partitions", (row) => count(row.partitions), "number wide", "partitions"],
      isKafka(result)
        ? ["Offsets", (row) => count(row.offsets ?? row.records), "number", "offsets"]
        : ["Records", (row) => count(row.records), "number", "records"],
      !isKafka(result) && ["Size", (row) => size(row.bytes), "number", "bytes"],
      [rateTitle(result), (row) => rate(row.records_per_s), "number wide", "records_per_s"],
      !isKafka(result) && ["Bytes/s", (row) => size(row.bytes_per_s), "number wide", "bytes_per_s"],
    ],
    onOpen: (row) => route.go(["topics", row.topic]),
    nothing: ({ hidden }) => (hidden ? "There are only internal topics." : "There are no topics yet."),
    onLoad(result) {
      const { totals } = result;
      patch(
        summary,
        totals &&
          tiles({
            "Topics": count(totals.topics - result.hidden),
            [rateTitle(result)]: rate(totals.records_per_s),
            "Bytes/s": size(totals.bytes_per_s),
            "On disk": size(totals.disk_bytes),
            "Reclaimable": size(totals.reclaimable_bytes),
          }),
      );
      patch(
        footnote,
        isKafka(result) &&
          "A Kafka cluster does not report topic sizes or record counts. Offsets and rates include transaction markers.",
      );
    },
  });
  container.append(heading("Topics", null, createButton), summary, panel(null, list, footnote));
}

function create(route) {
  const name = input({ required: true, maxLength: 249 });
  const partitions = input({ type: "number", min: 1, value: 1, required: true });
  const policy = select(POLICIES);
  const retention = select(RETENTIONS);
  const more = h("textarea", { rows: 2, spellcheck: false, placeholder: "max.message.bytes=2097152" });
  ask({
    title: "Create a topic",
    action: "Create",
    body: [
      field("Name", name),
      h(
        "div",
        { className: "fields" },
        field("Partitions", partitions),
        field("Cleanup policy", policy),
        field("Retention", retention),
      ),
      field("Other settings, one name=value per line", more),
    ],
    async submit() {
      const chosen = [
        ["cleanup.policy", policy.value],
        ["retention.ms", retention.value],
      ].filter(([, value]) => value);
      const lines = more.value.split("\n").filter((line) => line.trim());
      const settings = [...chosen, ...lines.map(parseSetting)];
      const settingNames = settings.map(([settingName]) => settingName);
      const repeated = settingNames.find((settingName, index) => settingNames.indexOf(settingName) < index);
      if (repeated !== undefined) throw new Error(`${repeated} is set twice: remove one.`);

      await request("create_topic", {
        topic: name.value.trim(),
        partitions: partitions.valueAsNumber,
        // "Forever" must be sent too, because Apache Kafka's default is seven days.
        settings: { "retention.ms": "-1", ...Object.fromEntries(settings) },
      });
      notify(`Created the topic ${name.value.trim()}.`);
      route.go(["topics", name.value.trim()]);
    },
  });
}

function parseSetting(line) {
  const [name, ...value] = line.split("=");
  if (!value.length) throw new Error(`“${line}” is not a setting: write name=value.`);
  return [name.trim().replaceAll("_", "."), value.join("=").trim()];
}
