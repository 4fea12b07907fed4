// The records of a topic: search from a position, follow, open one, and append.
import { request, requestBlob, sleep } from "./api.js";
import { ask, copyButton, notify, openDialog } from "./dialog.js";
import {
  badge,
  button,
  checkbox,
  empty,
  field,
  fill,
  h,
  input,
  note,
  panel,
  select,
  table,
  tableRow,
  timeInput,
} from "./dom.js";
import { count, formatTime, plural, size } from "./format.js";
import { highlight, patternOf, rendered } from "./highlight.js";
import { showError } from "./route.js";

const PAGE = 100;
const MAX_FOLLOWED_ROWS = 200;
const MAX_ROWS = 1000;
// Following skips records once it lags by this many offsets, because nobody could read them anyway.
const MAX_BEHIND = 5000;
const FOLLOW_MS = 500;
const STARTS = [
  ["newest", "newest first"],
  ["oldest", "oldest first"],
  ["offset", "an offset"],
  ["time", "a time (UTC)"],
];
const TYPES = [
  ["auto", "auto-detect"],
  ["json", "JSON"],
  ["text", "text"],
  ["int", "64-bit integer"],
  ["msgpack", "MessagePack"],
  ["hex", "hexadecimal"],
];

export function showRecords(container, route, topic, onDeadLetter) {
  const filters = filterForm(route, () => run(search));
  const start = h("button", { className: "main" }, "Search");
  const stop = button("Stop", () => halt("Stopped. "));
  const live = h("button", { type: "button", onclick: toggleFollowing }, "Follow live");
  const isLive = () => live.ariaPressed === "true";
  const more = button("Load more", () => run(search, true));
  const status = h("span", { className: "note", role: "status" });
  const results = h("div", { className: "records" });
  const chooser = columnChooser(route, () => run(isLive() ? follow : search));
  filters.form.append(h("div", { className: "buttons" }, start, live));
  const toolbar = h("div", { className: "toolbar" }, status, stop, chooser.toggle);
  const pager = h("div", { className: "pager" }, more);
  container.append(panel(null, filters.form), panel(null, toolbar, chooser.element, results, pager));

  let controller = new AbortController();
  let visit = null; // the current search: its selection, its table and how far it has come
  route.signal.addEventListener("abort", () => controller.abort());
  route.onAppend = () => {
    if (!isLive()) run(search);
  };

  run(route.get("follow") ? follow : search);
  if (/^\d+-\d+$/.test(route.get("record"))) {
    const [partition, offset] = route.get("record").split("-").map(Number);
    open({ partition, offset });
  }

  function toggleFollowing() {
    if (isLive()) halt("Stopped. ");
    else run(follow);
  }

  async function open({ partition, offset }) {
    try {
      const dialog = await openRecord(topic, partition, offset, visit.selection, route.signal);
      route.set({ record: `${partition}-${offset}` });
      dialog.addEventListener("close", () => route.set({ record: "" }));
    } catch (error) {
      showError(error);
    }
  }

  // Runs `search` or `follow`, in place of whichever is running.
  async function run(task, isContinuing = false) {
    controller.abort();
    controller = new AbortController();
    const { signal } = controller;
    if (!isContinuing) {
      const selection = { ...filters.selection(), columns: route.params.getAll("column") };
      const columns = columnsOf(selection);
      visit = {
        selection,
        columns,
        cursor: null,
        topicId: null,
        searched: 0,
        remaining: 0,
        skipped: 0,
        found: 0,
        isFollowing: task === follow,
        table: table(columns, []),
      };
      fill(results, visit.table);
    }

    route.set({ follow: visit.isFollowing && "1" });
    live.ariaPressed = String(visit.isFollowing);
    stop.hidden = visit.isFollowing;
    more.hidden = true;
    status.textContent = "Searching …";
    showError(null);

    try {
      await task(signal);
      halt("");
    } catch (error) {
      if (signal.aborted) return;
      halt("");
      fill(status, h("span", { className: "problem" }, visit.isFollowing && "Following has stopped: ", error.message));
    }
  }

  function halt(prefix) {
    controller.abort();
    if (visit.isFollowing) route.set({ follow: "" });
    live.ariaPressed = "false";
    stop.hidden = true;
    more.hidden = visit.isFollowing || !visit.remaining;

    const hasNoResults = !visit.found && !visit.remaining && visit.cursor && !visit.isFollowing;
    if (hasNoResults) {
      const isFiltered = visit.selection.key || visit.selection.text;
      fill(results, empty(isFiltered ? "No record matches." : "There are no records here."));
    }
    showStatus(prefix);
  }

  function showStatus(prefix) {
    const shownCount = visit.table.querySelector("tbody").rows.length;
    status.textContent = `${prefix}${describeProgress(visit, shownCount)}.`;
  }

  // Requests the next matches. Each request takes about a second at most, so progress can be shown.
  async function advance(signal, limit, skip = false) {
    const { selection, cursor, topicId, isFollowing } = visit;
    const result = await request(
      "search",
      { topic, selection, cursor, topic_id: topicId, limit, follow: isFollowing, skip },
      signal,
    );
    signal.throwIfAborted();
    Object.assign(visit, { cursor: result.cursor, topicId: result.topic_id, remaining: result.remaining });
    visit.searched += result.searched;
    visit.skipped += result.skipped;
    visit.found += result.records.length;

    chooser.offer(result.fields);
    if (result.records.some((record) => record.is_dead_letter)) onDeadLetter();
    const body = visit.table.querySelector("tbody");
    const rows = result.records.map((record) => tableRow(visit.columns, record, open));
    if (isFollowing) {
      body.prepend(...rows.reverse());
      while (body.rows.length > MAX_FOLLOWED_ROWS) body.deleteRow(-1);
    } else {
      body.append(...rows);
      while (body.rows.length > MAX_ROWS) body.deleteRow(0);
    }
    return rows.length;
  }

  async function search(signal) {
    const target = visit.found + PAGE;
    do {
      await advance(signal, target - visit.found);
      showStatus("Searching … ");
    } while (visit.remaining && visit.found < target);
  }

  async function follow(signal) {
    let isFlooded = false;
    while (true) {
      const rowCount = await advance(signal, PAGE, isFlooded);
      isFlooded = rowCount === PAGE && visit.remaining > MAX_BEHIND;
      showStatus("Following: ");
      await sleep(visit.remaining ? 0 : FOLLOW_MS);
      signal.throwIfAborted();
    }
  }
}

function describeProgress({ found: matchCount, searched, remaining, skipped, selection, isFollowing }, shownCount) {
  const isFiltered = Boolean(selection.key || selection.text);
  const parts = [];
  if (isFiltered) parts.push(plural(matchCount, "match", "matches"));
  else parts.push(plural(matchCount, isFollowing ? "new record" : "record"));
  if (shownCount < matchCount) parts.push(`the last ${count(shownCount)} shown`);
  if (skipped) parts.push(`${count(skipped)} offsets skipped to keep up`);

  if (isFollowing) {
    if (remaining > PAGE) parts.push(`${count(remaining)} offsets behind`);
  } else if (isFiltered && remaining) {
    const total = searched + remaining;
    parts.push(`searched ${Math.floor((100 * searched) / total)} % of ${count(total)} offsets`);
  } else if (isFiltered) {
    parts.push(`searched all ${count(searched)} offsets`);
  }
  return parts.join(", ");
}

// The form of the filters. `selection` also stores them in the URL.
function filterForm(route, onSubmit) {
  const from = select(STARTS, {
    value: route.get("from"),
    onchange: () => {
      showPositionField();
      if (!(from.value in positionFields)) onSubmit();
    },
  });
  const offset = input({ type: "number", min: 0, value: route.get("offset", "0") });
  const time = timeInput(route.get("time"));
  const partition = input({ type: "number", min: 0, placeholder: "all", value: route.get("partition") });
  const key = input({ placeholder: "exact key", value: route.get("key") });
  const text = input({ type: "search", placeholder: "in key, value or headers", value: route.get("text") });
  const type = select(TYPES, { value: route.get("type"), onchange: onSubmit });
  const positionFields = { offset: field("Offset", offset, "narrow"), time: field("Time", time, "broad") };

  function showPositionField() {
    for (const [name, element] of Object.entries(positionFields)) element.hidden = name !== from.value;
  }

  showPositionField();
  const form = h(
    "form",
    {
      className: "fields filters",
      onsubmit: (event) => {
        event.preventDefault();
        onSubmit();
      },
    },
    field("Text", text, "broad"),
    field("Key", key),
    field("Partition", partition, "narrow"),
    field("From", from),
    positionFields.offset,
    positionFields.time,
    field("Values as", type),
  );

  function selection() {
    const position = { offset: offset.value, time: time.value }[from.value] ?? "";
    route.set({
      text: text.value,
      key: key.value,
      partition: partition.value,
      from: from.value !== "newest" && from.value,
      offset: from.value === "offset" && position,
      time: from.value === "time" && position,
      type: type.value !== "auto" && type.value,
    });
    return {
      start: from.value,
      at: position,
      partition: partition.value ? Number(partition.value) : null,
      key: key.value,
      text: text.value,
      type: type.value,
    };
  }

  return { form, selection };
}

// Offers the fields of the records that were found, and keeps the chosen ones in the URL.
function columnChooser(route, onChange) {
  const offered = new Set();
  const boxes = h("div", { className: "checks" });
  const typed = input({ placeholder: "Other field, such as address.city", ariaLabel: "Other field" });
  const element = h(
    "form",
    {
      className: "chooser",
      hidden: true,
      onsubmit: (event) => {
        event.preventDefault();
        if (typed.value) choose(typed.value, true);
        typed.value = "";
      },
    },
    boxes,
    h("div", { className: "buttons" }, typed, h("button", {}, "Add")),
  );
  const toggle = h(
    "button",
    {
      type: "button",
      className: "last",
      ariaExpanded: "false",
      onclick: () => {
        element.hidden = !element.hidden;
        toggle.ariaExpanded = String(!element.hidden);
      },
    },
    "Columns",
  );

  function choose(name, isChosen) {
    const others = route.params.getAll("column").filter((column) => column !== name);
    route.set({ column: isChosen ? [...others, name] : others });
    offer([name]);
    for (const box of boxes.querySelectorAll("input")) box.checked = route.params.getAll("column").includes(box.value);
    onChange();
  }

  function offer(names) {
    for (const name of names.filter((candidate) => !offered.has(candidate) && offered.size < MAX_ROWS)) {
      offered.add(name);
      boxes.append(
        checkbox(name, {
          value: name,
          checked: route.params.getAll("column").includes(name),
          onchange: (event) => choose(name, event.target.checked),
        }),
      );
    }
  }

  offer([...new Set(route.params.getAll("column"))]);
  return { element, toggle, offer };
}

function columnsOf({ text, key, columns }) {
  const pattern = patternOf(text);
  const labeled = (label, ...nodes) => h("span", { "data-label": label }, nodes);
  const cell = (name, part) => labeled(name, part ? rendered(part, pattern) : "–");

  function hitCell({ hit }) {
    if (!hit) return null;
    return [hit.part !== "value" && [badge(hit.part), " "], highlight(hit.text, false, pattern)];
  }

  const shown = [
    ["Time", (record) => formatTime(record.time), "time"],
    ["Partition", (record) => String(record.partition), "number partition"],
    ["Offset", (record) => String(record.offset), "number offset"],
    ["Key", (record) => rendered(record.key, patternOf(key) ?? pattern), "key"],
  ];
  if (text) shown.push(["Match", hitCell, "hit"]);
  if (columns.length) {
    shown.push(...columns.map((name, index) => [name, (record) => cell(name, record.fields[index]), "cell"]));
  } else {
    shown.push(["Value", (record) => rendered(record.value, pattern), "value"]);
  }
  return shown;
}

export async function openRecord(topic, partition, offset, selection, signal) {
  const position = { topic, partition, offset };
  const record = await request("record", { ...position, selection }, signal);
  const pattern = patternOf(selection.text);

  // `part` is "key" or "value".
  function section(title, part, type) {
    const content = record[part];
    const args = { ...position, part };
    const copy = copyButton(`Copy the ${part}`, () => requestBlob("content", { ...args, type }));
    const onclick = () => download(args).catch((error) => notify(error.message));
    const save = h(
      "button",
      { type: "button", className: "small", ariaLabel: `Download the ${part}`, onclick },
      "Download",
    );
    const hasSchema = part === "value" && record.schema_id !== null;
    return [
      h(
        "h3",
        {},
        title,
        badge(content.type),
        hasSchema && badge(`schema ${record.schema_id}`),
        content.text !== null && h("span", { className: "buttons last" }, copy, save),
      ),
      Boolean(content.error) && h("p", { className: "problem" }, content.error),
      h("pre", { tabIndex: 0 }, rendered(content, pattern)),
      content.truncated && note(`Only a part of the ${part} is shown. Copy or download it to see all of it.`),
    ];
  }

  const traceback = record.headers.findLast(([name]) => name === "_dlq.errors.traceback");
  const dialog = openDialog(
    `${topic}, partition ${partition}, offset ${offset}`,
    "large",
    note(`${formatTime(record.time)} UTC · ${size(record.size)}`),
    section("Key", "key", "auto"),
    section("Value", "value", selection.type ?? "auto"),
    traceback && [
      h(
        "h3",
        {},
        "Traceback",
        h(
          "span",
          { className: "last" },
          copyButton("Copy the traceback", () => traceback[1].text),
        ),
      ),
      h("pre", { tabIndex: 0 }, rendered(traceback[1], pattern)),
    ],
    record.headers.length > 0 && [
      h("h3", {}, "Headers"),
      table(
        [
          ["Name", ([name]) => highlight(name, false, pattern), "name mono"],
          ["Value", ([, value]) => rendered(value, pattern), "name mono"],
        ],
        record.headers.filter((header) => header !== traceback),
      ),
      record.header_count > record.headers.length &&
        note(`Showing ${count(record.headers.length)} of ${count(record.header_count)} headers.`),
    ],
  );

  // A hit has no mark if it is within binary data, or in a header that is not shown in full.
  if (record.hit && !dialog.querySelector("mark")) {
    dialog
      .querySelector(".note")
      .after(note(`Match in the ${record.hit.part}: `, h("code", {}, highlight(record.hit.text, false, pattern))));
  }
  const mark = dialog.querySelector("pre mark");
  if (mark) mark.closest("pre").scrollTop = mark.offsetTop - mark.closest("pre").clientHeight / 2;
  return dialog;
}

async function download(args) {
  const url = URL.createObjectURL(await requestBlob("content", args));
  h("a", { href: url, download: `${args.topic}-${args.partition}-${args.offset}-${args.part}` }).click();
  setTimeout(() => URL.revokeObjectURL(url), 60000);
}

export async function append(route, topic) {
  const key = input({ placeholder: "none" });
  const keyFormat = select([
    ["text", "text"],
    ["hex", "hexadecimal"],
  ]);
  const partition = input({ type: "number", min: 0, placeholder: "by key" });
  const value = h("textarea", { rows: 6, spellcheck: false });
  const valueFormat = select(
    [
      ["json", "JSON"],
      ["text", "text"],
      ["hex", "hexadecimal"],
      ["null", "null (tombstone)"],
    ],
    {
      onchange: () => {
        value.disabled = valueFormat.value === "null";
      },
    },
  );
  const headers = h("div", { className: "stack" });
  const warning = h("p", { className: "alert", hidden: true });

  function addHeader() {
    const row = h(
      "div",
      { className: "buttons header" },
      input({ placeholder: "name", ariaLabel: "Header name", required: true }),
      input({ placeholder: "value", ariaLabel: "Header value" }),
      h(
        "button",
        { type: "button", className: "quiet", ariaLabel: "Remove the header", onclick: () => row.remove() },
        "✕",
      ),
    );
    headers.append(row);
    row.firstChild.focus();
  }

  request("subjects", { topic }).then(
    ({ rows }) => {
      warning.hidden = !rows.length;
      warning.textContent =
        "This topic has a schema, but the record is stored as you enter it. Consumers that expect the registry's format will fail to read it.";
    },
    () => {},
  ); // the user may not be allowed to read the schemas

  await ask({
    title: `Append a record to ${topic}`,
    action: "Append",
    body: [
      warning,
      h(
        "div",
        { className: "fields" },
        field("Key", key, "broad"),
        field("Key format", keyFormat),
        field("Partition", partition, "narrow"),
      ),
      field("Value", value),
      h(
        "div",
        { className: "fields" },
        field("Value format", valueFormat),
        h("div", { className: "buttons" }, button("Add header", addHeader)),
      ),
      headers,
    ],
    submit() {
      const deletesKey = valueFormat.value === "null" && key.value;
      return deletesKey ? confirmTombstone() : save();
    },
  });

  function confirmTombstone() {
    return ask({
      title: `Append a tombstone to ${topic}?`,
      action: "Append tombstone",
      isDestructive: true,
      body: h(
        "p",
        {},
        "If the topic is compacted, this deletes the key ",
        h("code", {}, key.value),
        " and all its records.",
      ),
      submit: save,
    });
  }

  async function save() {
    const metadata = await request("append", {
      topic,
      key: [key.value ? keyFormat.value : "null", key.value],
      value: [valueFormat.value, value.value],
      partition: partition.value ? partition.valueAsNumber : null,
      headers: [...headers.children].map((row) => [row.children[0].value, row.children[1].value]),
    });
    notify(`Appended to partition ${metadata.partition} at offset ${metadata.offset}.`);
    route.refresh();
    route.onAppend?.();
  }
}
