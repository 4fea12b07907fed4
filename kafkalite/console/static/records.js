// The records of a topic: search from a position, follow, open one, and append.
import { request, requestBlob, sleep } from "./api.js";
import { ask, copyButton, notify, openDialog } from "./dialog.js";
import { badge, button, checkbox, empty, field, fill, h, input, note, panel, select, table, tableRow, timeInput } from "./dom.js";
import { count, formatTime, plural, size } from "./format.js";
import { highlight, patternOf, rendered } from "./highlight.js";
import { showError } from "./route.js";

const PAGE = 100;
const MAX_FOLLOWED_ROWS = 200;
const MAX_ROWS = 1000;
const MAX_BEHIND = 5000; // offsets by which following may lag before it skips records that nobody could read anyway
const FOLLOW_MS = 500;
const STARTS = [["newest", "newest first"], ["oldest", "oldest first"], ["offset", "an offset"], ["time", "a time (UTC)"]];
const TYPES = [["auto", "auto-detect"], ["json", "JSON"], ["text", "text"], ["int", "64-bit integer"], ["msgpack", "MessagePack"], ["hex", "hexadecimal"]];

export function showRecords(container, route, topic, onDeadLetter) {
  const filters = filterForm(route, () => run(search));
  const start = h("button", { className: "main" }, "Search");
  const stop = button("Stop", () => halt("Stopped. "));
  const live = h("button", { type: "button", onclick: () => (live.ariaPressed === "true" ? halt("Stopped. ") : run(follow)) }, "Follow live");
  const more = button("Load more", () => run(search, true));
  const [status, results] = [h("span", { className: "note", role: "status" }), h("div", { className: "records" })];
  const chooser = columnChooser(route, () => run(live.ariaPressed === "true" ? follow : search));
  filters.form.append(h("div", { className: "buttons" }, start, live));
  container.append(panel(null, filters.form), panel(null, h("div", { className: "toolbar" }, status, stop, chooser.toggle), chooser.element, results, h("div", { className: "pager" }, more)));

  let controller = new AbortController();
  let visit = null; // the current search: its selection, its table and how far it has come
  route.signal.addEventListener("abort", () => controller.abort());
  route.onAppend = () => live.ariaPressed === "true" || run(search);
  run(route.get("follow") ? follow : search);
  if (/^\d+-\d+$/.test(route.get("record"))) {
    const [partition, offset] = route.get("record").split("-").map(Number);
    open({ partition, offset });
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

  async function run(task, isContinuing = false) {
    controller.abort();
    const { signal } = controller = new AbortController();
    if (!isContinuing) {
      const selection = { ...filters.selection(), columns: route.params.getAll("column") };
      const columns = columnsOf(selection);
      visit = { selection, columns, cursor: null, topicId: null, searched: 0, remaining: 0, skipped: 0, found: 0, isFollowing: task === follow, table: table(columns, []) };
      fill(results, visit.table);
    }
    route.set({ follow: visit.isFollowing && "1" });
    [live.ariaPressed, stop.hidden, more.hidden] = [String(visit.isFollowing), visit.isFollowing, true];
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
    [live.ariaPressed, stop.hidden, more.hidden] = ["false", true, visit.isFollowing || !visit.remaining];
    if (!visit.found && !visit.remaining && visit.cursor && !visit.isFollowing) fill(results, empty(visit.selection.key || visit.selection.text ? "No record matches." : "There are no records here."));
    showStatus(prefix);
  }

  function showStatus(prefix) {
    const { found, searched, remaining, skipped, selection, isFollowing } = visit;
    const shown = visit.table.querySelector("tbody").rows.length;
    const isFiltered = Boolean(selection.key || selection.text);
    const part = remaining ? `${Math.floor((100 * searched) / (searched + remaining))} % of ${count(searched + remaining)}` : `all ${count(searched)}`;
    const progress = isFollowing ? remaining > PAGE && `${count(remaining)} offsets behind` : isFiltered && `searched ${part} offsets`;
    const noun = isFiltered ? ["match", "matches"] : [isFollowing ? "new record" : "record"];
    status.textContent = `${prefix}${[plural(found, ...noun), shown < found && `the last ${count(shown)} shown`, skipped && `${count(skipped)} offsets skipped to keep up`, progress].filter(Boolean).join(", ")}.`;
  }

  // Requests the next matches. Each request takes about a second at most, so progress can be shown.
  async function advance(signal, limit, skip = false) {
    const { selection, cursor, topicId, isFollowing } = visit;
    const result = await request("search", { topic, selection, cursor, topic_id: topicId, limit, follow: isFollowing, skip }, signal);
    signal.throwIfAborted();
    Object.assign(visit, { cursor: result.cursor, topicId: result.topic_id, remaining: result.remaining });
    visit.searched += result.searched;
    visit.skipped += result.skipped;
    visit.found += result.records.length;
    chooser.offer(result.fields);
    if (result.records.some((one) => one.is_dead_letter)) onDeadLetter();
    const body = visit.table.querySelector("tbody");
    const rows = result.records.map((one) => tableRow(visit.columns, one, open));
    if (isFollowing) body.prepend(...rows.reverse());
    else body.append(...rows);
    while (body.rows.length > (isFollowing ? MAX_FOLLOWED_ROWS : MAX_ROWS)) body.deleteRow(isFollowing ? -1 : 0);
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
    for (let isFlooded = false; ;) {
      isFlooded = await advance(signal, PAGE, isFlooded) === PAGE && visit.remaining > MAX_BEHIND;
      showStatus("Following: ");
      await sleep(visit.remaining ? 0 : FOLLOW_MS);
      signal.throwIfAborted();
    }
  }
}

// The form of the filters. `selection` also stores them in the URL.
function filterForm(route, onSubmit) {
  const from = select(STARTS, { value: route.get("from"), onchange: () => {
    choose();
    if (!(from.value in at)) onSubmit();
  } });
  const offset = input({ type: "number", min: 0, value: route.get("offset", "0") });
  const time = timeInput(route.get("time"));
  const partition = input({ type: "number", min: 0, placeholder: "all", value: route.get("partition") });
  const key = input({ placeholder: "exact key", value: route.get("key") });
  const text = input({ type: "search", placeholder: "in key, value or headers", value: route.get("text") });
  const type = select(TYPES, { value: route.get("type"), onchange: onSubmit });
  const at = { offset: field("Offset", offset, "narrow"), time: field("Time", time, "broad") };
  const choose = () => Object.entries(at).forEach(([name, element]) => { element.hidden = name !== from.value; });
  choose();
  const form = h("form", { className: "fields filters", onsubmit: (event) => {
    event.preventDefault();
    onSubmit();
  } }, field("Text", text, "broad"), field("Key", key), field("Partition", partition, "narrow"), field("From", from), at.offset, at.time, field("Values as", type));

  function selection() {
    const position = { offset: offset.value, time: time.value }[from.value] ?? "";
    route.set({
      text: text.value, key: key.value, partition: partition.value, from: from.value !== "newest" && from.value,
      offset: from.value === "offset" && position, time: from.value === "time" && position, type: type.value !== "auto" && type.value,
    });
    return { start: from.value, at: position, partition: partition.value ? Number(partition.value) : null, key: key.value, text: text.value, type: type.value };
  }

  return { form, selection };
}

// Offers the fields of the records that were found, and keeps the chosen ones in the URL.
function columnChooser(route, onChange) {
  const offered = new Set();
  const boxes = h("div", { className: "checks" });
  const typed = input({ placeholder: "Other field, such as address.city", ariaLabel: "Other field" });
  const element = h("form", { className: "chooser", hidden: true, onsubmit: (event) => {
    event.preventDefault();
    if (typed.value) choose(typed.value, true);
    typed.value = "";
  } }, boxes, h("div", { className: "buttons" }, typed, h("button", {}, "Add")));
  const toggle = h("button", { type: "button", className: "last", ariaExpanded: "false", onclick: () => {
    element.hidden = !element.hidden;
    toggle.ariaExpanded = String(!element.hidden);
  } }, "Columns");

  function choose(name, isChosen) {
    const others = route.params.getAll("column").filter((each) => each !== name);
    route.set({ column: isChosen ? [...others, name] : others });
    offer([name]);
    for (const box of boxes.querySelectorAll("input")) box.checked = route.params.getAll("column").includes(box.value);
    onChange();
  }

  function offer(names) {
    for (const name of names.filter((each) => !offered.has(each) && offered.size < MAX_ROWS)) {
      offered.add(name);
      boxes.append(checkbox(name, { value: name, checked: route.params.getAll("column").includes(name), onchange: (event) => choose(name, event.target.checked) }));
    }
  }

  offer([...new Set(route.params.getAll("column"))]);
  return { element, toggle, offer };
}

function columnsOf({ text, key, columns }) {
  const pattern = patternOf(text);
  const labeled = (label, ...nodes) => h("span", { "data-label": label }, nodes);
  const hit = ({ hit: found }) => found && [found.part !== "value" && [badge(found.part), " "], highlight(found.text, false, pattern)];
  const cell = (name, part) => labeled(name, part ? rendered(part, pattern) : "–");
  return [
    ["Time", (one) => formatTime(one.time), "time"],
    ["Partition", (one) => String(one.partition), "number partition"],
    ["Offset", (one) => String(one.offset), "number offset"],
    ["Key", (one) => rendered(one.key, patternOf(key) ?? pattern), "key"],
    ...(text ? [["Match", hit, "hit"]] : []),
    ...(columns.length ? columns.map((name, index) => [name, (one) => cell(name, one.fields[index]), "cell"]) : [["Value", (one) => rendered(one.value, pattern), "value"]]),
  ];
}

export async function openRecord(topic, partition, offset, selection, signal) {
  const position = { topic, partition, offset };
  const record = await request("record", { ...position, selection }, signal);
  const pattern = patternOf(selection.text);
  const section = (title, part, type) => {
    const [one, args] = [record[part], { ...position, part }];
    return [
      h("h3", {}, title, badge(one.type), part === "value" && record.schema_id !== null && badge(`schema ${record.schema_id}`),
        one.text !== null && h("span", { className: "buttons last" },
          copyButton(`Copy the ${part}`, () => requestBlob("content", { ...args, type })),
          h("button", { type: "button", className: "small", ariaLabel: `Download the ${part}`, onclick: () => download(args).catch((error) => notify(error.message)) }, "Download"))),
      Boolean(one.error) && h("p", { className: "problem" }, one.error),
      h("pre", { tabIndex: 0 }, rendered(one, pattern)),
      one.truncated && note(`Only a part of the ${part} is shown. Copy or download it to see all of it.`),
    ];
  };
  const traceback = record.headers.findLast(([name]) => name === "_dlq.errors.traceback");
  const dialog = openDialog(`${topic}, partition ${partition}, offset ${offset}`, "large",
    note(`${formatTime(record.time)} UTC · ${size(record.size)}`),
    section("Key", "key", "auto"), section("Value", "value", selection.type ?? "auto"),
    traceback && [
      h("h3", {}, "Traceback", h("span", { className: "last" }, copyButton("Copy the traceback", () => traceback[1].text))),
      h("pre", { tabIndex: 0 }, rendered(traceback[1], pattern)),
    ],
    record.headers.length > 0 && [
      h("h3", {}, "Headers"),
      table([["Name", ([name]) => highlight(name, false, pattern), "name mono"], ["Value", ([, value]) => rendered(value, pattern), "name mono"]], record.headers.filter((one) => one !== traceback)),
      record.header_count > record.headers.length && note(`Showing ${count(record.headers.length)} of ${count(record.header_count)} headers.`),
    ]);
  if (record.hit && !dialog.querySelector("mark")) { // it is within binary data, or in a header that is not shown in full
    dialog.querySelector(".note").after(note(`Match in the ${record.hit.part}: `, h("code", {}, highlight(record.hit.text, false, pattern))));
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
  const keyFormat = select([["text", "text"], ["hex", "hexadecimal"]]);
  const partition = input({ type: "number", min: 0, placeholder: "by key" });
  const value = h("textarea", { rows: 6, spellcheck: false });
  const valueFormat = select([["json", "JSON"], ["text", "text"], ["hex", "hexadecimal"], ["null", "null (tombstone)"]], { onchange: () => { value.disabled = valueFormat.value === "null"; } });
  const [headers, warning] = [h("div", { className: "stack" }), h("p", { className: "alert", hidden: true })];

  function addHeader() {
    const row = h("div", { className: "buttons header" },
      input({ placeholder: "name", ariaLabel: "Header name", required: true }), input({ placeholder: "value", ariaLabel: "Header value" }),
      h("button", { type: "button", className: "quiet", ariaLabel: "Remove the header", onclick: () => row.remove() }, "✕"));
    headers.append(row);
    row.firstChild.focus();
  }

  request("subjects", { topic }).then(({ rows }) => {
    warning.hidden = !rows.length;
    warning.textContent = "This topic has a schema, but the record is stored as you enter it. Consumers that expect the registry's format will fail to read it.";
  }, () => {}); // the user may not be allowed to read the schemas
  await ask({
    title: `Append a record to ${topic}`,
    action: "Append",
    body: [
      warning,
      h("div", { className: "fields" }, field("Key", key, "broad"), field("Key format", keyFormat), field("Partition", partition, "narrow")),
      field("Value", value),
      h("div", { className: "fields" }, field("Value format", valueFormat), h("div", { className: "buttons" }, button("Add header", addHeader))),
      headers,
    ],
    submit: () => (valueFormat.value !== "null" || !key.value ? save() : ask({
      title: `Append a tombstone to ${topic}?`,
      action: "Append tombstone",
      isDestructive: true,
      body: h("p", {}, "If the topic is compacted, this deletes the key ", h("code", {}, key.value), " and all its records."),
      submit: save,
    })),
  });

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
