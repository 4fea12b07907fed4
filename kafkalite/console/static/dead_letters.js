// The dead letters of a topic that have not been resent yet.
import { request } from "./api.js";
import { ask, facts, notify } from "./dialog.js";
import { button, code, field, h, input, link, note, panel, patch } from "./dom.js";
import { count, formatTime, plural } from "./format.js";
import { rendered } from "./highlight.js";
import { listing } from "./listing.js";
import { openRecord } from "./records.js";
import { showError } from "./route.js";

const MAX_NAMED_TOPICS = 10;

export function showDeadLetters(container, route, topic, onDeadLetter) {
  const selected = new Set();
  const [tools, footnote] = [h("div", { className: "buttons last" }), note()];
  const idOf = (partition, offset) => `${partition}-${offset}`;
  let loaded = null;

  function drawTools() {
    const { matching } = loaded;
    const chosen = matching.filter(([partition, offset]) => selected.has(idOf(partition, offset)));
    const letters = chosen.length ? chosen : matching;
    patch(tools, route.about.write && letters.length > 0
      && button(chosen.length ? `Resend ${count(chosen.length)} selected` : `Resend all ${count(matching.length)}`, () => resend(route, topic, loaded.topic_id, letters), "main"));
  }

  const box = (one) => h("input", { type: "checkbox", ariaLabel: `Select offset ${one.offset} of partition ${one.partition}`, checked: selected.has(idOf(one.partition, one.offset)), onchange: (event) => {
    selected[event.target.checked ? "add" : "delete"](idOf(one.partition, one.offset));
    drawTools();
  } });
  container.append(panel(null, h("div", { className: "records" }, listing(route, "dead_letters", {
    args: () => ({ topic }),
    repeats: false, // rows must not move while the user selects them
    searchLabel: "Find by error, group, key or value",
    tools,
    columns: () => [
      route.about.write && ["", box, "meta"],
      ["Failed (UTC)", (one) => formatTime(one.time).slice(0, 19), "time", "time"],
      ["Source", (one) => one.source && link("topics", one.source), "meta", "source"],
      ["Group", (one) => one.group, "key", "group"],
      ["Attempts", (one) => count(one.attempts), "number wide", "attempts"],
      ["Key", (one) => rendered(one.key), "key"],
      ["Error", (one) => one.error && h("span", { className: "error" }, one.error), "reason", "error"],
      ["Value", (one) => rendered(one.value), "value"],
    ],
    onOpen: (one) => openRecord(topic, one.partition, one.offset, {}, route.signal).catch(showError),
    nothing: () => "No dead letters are waiting to be resent.",
    onLoad(result) {
      loaded = result;
      drawTools();
      onDeadLetter();
      patch(footnote, result.limit && `Only the oldest ${count(result.limit)} are listed and searched. `, "Open a letter to see its traceback. Letters that were resent remain in the tab Records.");
    },
  })), footnote));
}

// `letters` is a list of [partition, offset, source topic].
function resend(route, topic, id, letters) {
  const counts = new Map();
  for (const [, , source] of letters) counts.set(source, (counts.get(source) ?? 0) + 1);
  const plan = h("div");
  const target = input({ placeholder: "their source topics", required: counts.has(null), oninput: drawPlan });

  function drawPlan() {
    const destinations = target.value.trim() ? [[target.value.trim(), letters.length]] : [...counts];
    const lines = destinations.slice(0, MAX_NAMED_TOPICS).map(([name, number]) => [plural(number, "record"), ...(name === null ? [" without a source topic: enter one below"] : [" to ", code(name)])]);
    patch(plan, facts(...lines, destinations.length > lines.length && `the others to ${plural(destinations.length - lines.length, "more topic")}`));
  }

  drawPlan();
  ask({
    title: `Resend ${plural(letters.length, "dead letter")} of ${topic}?`,
    action: "Resend",
    body: [plan, note("Every group that reads these topics receives the records, not only the one that failed. Each letter is resent once."), field("Send to another topic", target)],
    async submit() {
      try {
        const { sent } = await request("resend", { topic, topic_id: id, letters: letters.map((one) => one.slice(0, 2)), to: target.value.trim() || null });
        notify(`Resent ${plural(sent, "dead letter")}.${sent < letters.length ? " The others were resent or removed in the meantime." : ""}`);
      } finally {
        route.refresh(); // some may have been resent before an error
      }
    },
  });
}
