// The store as a whole: throughput, replicas, backup and disk usage.
import { request } from "./api.js";
import { Chart } from "./chart.js";
import { ask, facts, notify } from "./dialog.js";
import { badge, bar, button, code, h, heading, link, note, panel, patch, table, tiles } from "./dom.js";
import { count, duration, plural, rate, size } from "./format.js";
import { sampleStatus } from "./listing.js";

const SLOW_BACKUP_SECONDS = 5;
const LATE_BACKUP_SECONDS = 60;
const SILENT_MS = 5000;
const FULL_DISK = 0.9;

export function show(container, route) {
  const summary = h("div");
  const replicas = h("div", {}, note("Loading …"));
  const backup = h("div");
  const disk = h("div");
  const throughput = new Chart(route.signal);
  const journal = new Chart(route.signal);
  const canClean = route.about.write && !route.about.is_remote;
  const clean = canClean && button("Clean now", () => cleanNow(route));
  const warnings = h("div");
  container.append(
    heading("Overview", null, clean),
    warnings,
    summary,
    h(
      "div",
      { className: "columns" },
      h("div", {}, panel("Throughput", throughput.element), panel("Replicas", replicas), panel("Backup", backup)),
      h("div", {}, panel("Disk", disk, journal.element)),
    ),
  );

  let answeredAt = performance.now();
  route.poll(
    "brokers",
    () => ({}),
    (brokers) => {
      answeredAt = performance.now();
      patch(replicas, describeBrokers(brokers, route.about));
    },
    { onError: (error) => patch(replicas, note(error.message)) },
  );

  route.poll(
    "overview",
    () => ({}),
    ({ status, stalled, totals, stats, disk: usage, history, largest }) => {
      const unit = totals?.topics && totals.bytes_per_s === null ? "Offsets/s" : "Records/s";
      patch(
        summary,
        h("div", {}, sampleStatus(status)),
        totals &&
          tiles({
            "Partitions": count(totals.partitions),
            "Groups": count(totals.groups),
            [unit]: rate(totals.records_per_s),
            "Bytes/s": size(totals.bytes_per_s),
            "Commits/s": rate(totals.commits_per_s),
            "Flush time": stats && (totals.flush_ms ? `${totals.flush_ms.toFixed(1)} ms` : "–"),
          }),
      );
      if (status.error && performance.now() - answeredAt > SILENT_MS) {
        patch(replicas, note("Their state is unknown, because no leader responds."));
      }

      if (!totals) return;
      patch(warnings, stalled.total > 0 && describeStalled(stalled));
      const unreported = (what) =>
        note(`This cluster does not report ${what} to this user. Use the cluster's own tools.`);
      patch(backup, stats ? describeBackup(stats) : unreported("its backups"));
      patch(disk, usage ? describeDisk(stats, usage, largest) : unreported("its disk usage"));
      throughput.draw(history.time, [[unit, history.records_per_s]], { x: "Time (UTC)", y: unit });
      journal.element.hidden = !stats;
      if (stats) {
        journal.draw(history.time, [["Journal", history.journal_bytes]], {
          x: "Time (UTC)",
          y: "Journal size",
          isBytes: true,
        });
      }
    },
  );
}

function describeStalled({ groups, total }) {
  const links = groups.flatMap((name, index) => [index > 0 && ", ", link("groups", name)]);
  const others = total > groups.length && ` and ${count(total - groups.length)} more`;
  return h("p", { className: "alert" }, `${plural(total, "group is", "groups are")} stalled: `, links, others);
}

function describeBrokers(brokers, { is_remote: isRemote }) {
  if (!isRemote) {
    return note(
      "The console has opened the store's files. To see the replicas of a replicated store, open its ",
      code("kafka://"),
      " URL.",
    );
  }

  function state(broker) {
    if (!broker.is_online) return badge("offline", "bad");
    if (broker.in_sync_count < broker.replica_count) return badge("out of sync", "warning");
    return badge("in sync");
  }

  return [
    table(
      [
        ["Broker", (broker) => String(broker.node_id)],
        ["Address", (broker) => broker.address, "name"],
        ["State", state],
        ["Leads", (broker) => count(broker.leader_count), "number"],
        ["In sync", (broker) => `${count(broker.in_sync_count)} of ${count(broker.replica_count)}`, "number wide"],
      ],
      brokers,
    ),
    note(
      brokers.length === 1 ? "There is only one broker, so nothing is replicated." : "The numbers count partitions.",
    ),
  ];
}

function describeBackup({ backup_lag_seconds: seconds, backup_lag_bytes: bytes }) {
  if (seconds === null) {
    return note(
      "There is no continuous backup. Start one with ",
      code("kafkalite backup --follow"),
      " or ",
      code("kafkalite serve --backup"),
      ".",
    );
  }

  let state;
  if (seconds > LATE_BACKUP_SECONDS) state = badge("behind", "bad");
  else if (seconds > SLOW_BACKUP_SECONDS) state = badge("pending", "warning");
  else state = badge(seconds ? "pending" : "up to date");
  return [
    tiles({ "State": state, "Lag": seconds ? duration(seconds * 1000) : "none", "Not uploaded": size(bytes) }, "facts"),
    seconds > SLOW_BACKUP_SECONDS &&
      note("If the lag keeps growing, the uploader has stopped or is failing: check its log."),
  ];
}

function describeDisk(stats, usage, largest) {
  const { disk_size_bytes: total, disk_free_bytes: free } = stats;
  const used = total ? 1 - free / total : null;
  return [
    tiles(
      {
        "On disk": size(usage.total_bytes),
        "Segments": count(stats.segments),
        "Cleaner": stats.is_cleaning ? "running" : "idle",
      },
      "facts",
    ),
    used !== null &&
      note(
        used > FULL_DISK && [badge("almost full", "bad"), " "],
        `The file system has ${size(free)} of ${size(total)} free.`,
      ),
    table(
      [
        ["Part", (part) => part.name],
        ["Contents", (part) => part.description, "wide"],
        ["Size", (part) => size(part.size_bytes), "number"],
      ],
      usage.parts,
    ),
    usage.reclaim_command &&
      usage.overdue_bytes > 0 &&
      note(`Retention or compaction is due for about ${size(usage.overdue_bytes)} of the topics.`),
    usage.reclaim_command &&
      note(
        `To reclaim ${usage.overdue_bytes ? "up to " : ""}${size(usage.reclaimable_bytes + usage.overdue_bytes)}, and often most of the reserved space, run `,
        code(usage.reclaim_command),
        ".",
      ),
    usage.is_estimate && note("The sizes of the newest batches are estimated until the next cleaning."),
    largest.length > 0 &&
      table(
        [
          ["Largest topics", (topic) => link("topics", topic.topic), "name"],
          ["", (topic) => bar(0, topic.bytes / largest[0].bytes), "bar"],
          ["Size", (topic) => size(topic.bytes), "number"],
        ],
        largest,
      ),
  ];
}

function cleanNow(route) {
  ask({
    title: "Clean all topics now?",
    action: "Clean now",
    isDestructive: true,
    body: [
      h("p", {}, "This does what the background cleaner would do later. It deletes:"),
      facts("records that exceed their topic's retention", "all but the latest record of each key in compacted topics"),
    ],
    async submit() {
      const report = await request("clean");
      notify(`Removed ${plural(report.removed, "record")}, and freed ${size(report.freed_bytes)}.`);
      route.refresh();
    },
  });
}
