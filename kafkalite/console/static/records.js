// Messages: search a topic from a position, or follow it.
import { UNREACHABLE, request, count, field, h, listen, formatTime, panel, select, size, table, valueUrl } from "./dom.js";

const MAX_ROWS = 1000;
const PAGE = 100;
const TYPES = { auto: "auto-detect", json: "JSON", text: "text", int: "64-bit integer", msgpack: "MessagePack", hex: "bytes" };

export function show(container, state, { argument, showError }) {
  const names = state.about.topics;
  const busiest = state.view?.topics[0]?.topic ?? names[0] ?? "";
  const topic = h("input", { list: "names", value: argument || busiest, required: true, autocomplete: "off" });
  const from = select({ newest: "newest first", oldest: "oldest first", offset: "an offset", time: "a time (UTC)" }, { onchange: choose });
  const offset = h("input", { type: "number", min: 0, value: 0 });
  const time = h("input", { type: "datetime-local", step: 1 });
  const partition = h("input", { type: "number", min: 0, placeholder: "all" });
  const key = h("input", { placeholder: "exact key", autocomplete: "off" });
  const text = h("input", { type: "search", placeholder: "in key, value or headers" });
  const type = select(TYPES);
  const start = h("button", { type: "submit", className: "main" }, "Search");
  const live = h("button", { type: "button", ariaPressed: "false", onclick: () => follow() }, "Follow live");
  const status = h("p", { className: "note", role: "status" });
  const more = h("button", { type: "button", hidden: true, onclick: () => search(false) }, "More");
  const results = h("div");
  const at = { offset: field("Offset", offset), time: field("Time", time) };
  const form = h("form", { className: "filters", onsubmit: (event) => { event.preventDefault(); search(true); } },
    field("Topic", topic), field("From", from), at.offset, at.time, field("Partition", partition), field("Key", key),
    field("Text", text), field("Values as", type), h("div", { className: "buttons" }, start, live),
    h("datalist", { id: "names" }, names.map((value) => h("option", { value }))));
  container.append(panel("Messages", form, state.about.write ? appendForm() : null), h("section", { className: "panel" }, status, results, more));

  let rows = [];
  let cursor = null;
  let stop = null; // stops the current search or live stream
  let searched = 0;
  choose();
  if (topic.value) search(true);

  function choose() {
    at.offset.hidden = from.value !== "offset";
    at.time.hidden = from.value !== "time";
  }

  function parameters() {
    const chosen = { offset: offset.value || "0", time: time.value || "1970-01-01T00:00" }[from.value] ?? from.value;
    return { topic: topic.value, from: chosen, partition: partition.value, key: key.value, text: text.value, type: type.value };
  }

  function halt() {
    stop?.();
    stop = null;
    start.textContent = "Search";
    live.ariaPressed = "false";
    live.textContent = "Follow live";
  }

  // Search until there is a page of matches. Each request takes at most a second, so progress can be shown.
  async function search(restart) {
    const wasSearching = stop !== null && start.textContent === "Stop";
    halt();
    if (wasSearching) return showStatus("Stopped. ", true);
    if (restart) [rows, cursor, searched] = [[], null, 0];
    const targetCount = rows.length + PAGE;
    const params = parameters();
    let isActive = true;
    stop = () => { isActive = false; };
    start.textContent = "Stop";
    more.hidden = true;
    showError(null);
    try {
      let result;
      do {
        result = await request("messages", cursor ? { ...params, cursor: JSON.stringify(cursor) } : params);
        if (!isActive) return undefined;
        cursor = result.cursor;
        searched += result.searched;
        rows.push(...result.records);
        draw();
        showStatus(result.is_finished ? "" : "Searching … ", false);
      } while (!result.is_finished && rows.length < targetCount);
      halt();
      showStatus("", !result.is_finished);
    } catch (error) {
      if (!isActive) return undefined;
      halt();
      status.textContent = "";
      showError(error);
    }
    return undefined;
  }

  function showStatus(prefix, hasMore) {
    status.textContent = `${prefix}${count(rows.length)} shown, ${count(searched)} searched.`;
    more.hidden = !hasMore;
  }

  function follow() {
    const wasFollowing = live.ariaPressed === "true";
    halt();
    if (wasFollowing) return;
    showError(null);
    rows = [];
    more.hidden = true;
    live.ariaPressed = "true";
    live.textContent = "Stop following";
    status.textContent = "Waiting for new records …";
    draw();
    stop = listen("follow", { ...parameters(), from: "newest" }, ({ records, error }) => {
      if (error) {
        halt();
        return showError(error);
      }
      rows = [...records.reverse(), ...rows].slice(0, MAX_ROWS);
      status.textContent = `Following: ${count(rows.length)} new records shown.`;
      return draw();
    }, () => {
      halt();
      showError(UNREACHABLE);
    });
  }

  function draw() {
    const name = topic.value;
    results.replaceChildren(rows.length ? table([
      ["Time (UTC)", (one) => timeOf(one), "time"],
      ["Partition", (one) => String(one.partition), "number wide"],
      ["Offset", (one) => String(one.offset), "number"],
      ["Key", (one) => preview(one.key), "key"],
      ["Value", (one) => preview(one.value), "value"],
    ], rows, (one) => open(name, one, type.value).catch(showError)) : h("p", { className: "empty" }, "No records to show."));
  }

  function appendForm() {
    const newKey = h("input", { autocomplete: "off", placeholder: "none" });
    const value = h("textarea", { rows: 3, spellcheck: false });
    const done = h("span", { className: "note", role: "status" });
    const send = async (event) => {
      event.preventDefault();
      try {
        const metadata = await request("append", {}, { topic: topic.value, key: newKey.value || null, value: value.value });
        done.textContent = `Appended to partition ${metadata.partition}, offset ${metadata.offset}.`;
      } catch (error) {
        showError(error);
      }
    };
    return h("details", {}, h("summary", {}, "Append a record"),
      h("form", { className: "filters", onsubmit: send }, field("Key", newKey), field("Value", value), h("div", { className: "buttons" }, h("button", {}, "Append"), done)));
  }

  return { end: halt };
}

// On a phone, omit the date if it is today, and otherwise the year and the milliseconds.
function timeOf({ time }) {
  const [day, clock = ""] = formatTime(time).split(" ");
  const wide = (text) => h("span", { className: "wide" }, text);
  if (day === formatTime(Date.now()).slice(0, 10)) return h("span", {}, wide(`${day} `), clock);
  return h("span", {}, wide(day.slice(0, 5)), `${day.slice(5)} ${clock.slice(0, 8)}`, wide(clock.slice(8)));
}

function preview(part) {
  if (part.text === null) return h("i", { className: "null" }, "null");
  return h("span", { className: part.error ? "broken" : part.type, title: part.error }, part.text + (part.truncated ? " …" : ""));
}

async function open(topic, { partition, offset }, type) {
  const position = { topic, partition, offset };
  const record = await request("record", { ...position, type });
  const dialog = document.getElementById("record");
  const part = (title, one) => [
    h("h3", {}, title, h("span", { className: "badge" }, one.type)),
    one.error ? h("p", { className: "problem" }, one.error) : null,
    h("pre", { tabIndex: 0 }, one.text ?? "null", one.truncated ? " …" : ""),
  ];
  dialog.replaceChildren(
    h("form", { method: "dialog" }, h("h2", {}, `${topic}, partition ${partition}, offset ${offset}`), h("button", { ariaLabel: "Close" }, "✕")),
    h("p", { className: "note" }, `${formatTime(record.time)} UTC · ${size(record.size)} · `, h("a", { href: valueUrl(position), download: "" }, "download the value")),
    ...[...part("Key", record.key), ...part("Value", record.value)].filter(Boolean),
    ...(record.headers.length ? [h("h3", {}, "Headers"), table([["Name", ([name]) => name, "name"], ["Value", ([, value]) => preview(value), "value"]], record.headers)] : []));
  dialog.showModal();
}
