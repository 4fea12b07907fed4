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
  const tools = h("div", { className: "buttons last" });
  const footnote = note();
  const idOf = (partition, offset) => `${partition}-${offset}`;
  let loaded = null;

  function drawTools() {
    const { matching } = loaded;
    const chosen = matching.filter(([partition, offset]) => selected.has(idOf(partition, offset)));
    const letters = chosen.length ? chosen : matching;
    const label = chosen.length ? `Resend ${count(chosen.length)} selected` : `Resend all ${count(matching.length)}`;
    const canResend = route.about.write && letters.length > 0;
    patch(tools, canResend && button(label, () => resend(route, topic, loaded.topic_id, letters), "main"));
  }

  function selectionBox({ partition, offset }) {
    const id = idOf(partition, offset);
    return h("input", {
      type: "checkbox",
      ariaLabel: `Select offset ${offset} of partition ${partition}`,
      checked: selected.has(id),
      onchange(event) {
        if (event.target.checked) selected.add(id);
        else selected.delete(id);
        drawTools();
      },
    });
  }

  const list = listing(route, "dead_letters", {
    args: () => ({ topic }),
    repeats: false, // rows must not move while the user selects them
    searchLabel: "Find by error, group, key or value",
    tools,
    columns: () => [
      route.about.write && ["", selectionBox, "meta"],
      ["Failed (UTC)", (letter) => formatTime(letter.time).slice(0, 19), "time", "time"],
      ["Source", (letter) => letter.source && link("topics", letter.source), "meta", "source"],
      ["Group", (letter) => letter.group, "key", "group"],
      ["Attempts", (letter) => count(letter.attempts), "number wide", "attempts"],
      ["Key", (letter) => rendered(letter.key), "key"],
      ["Error", (letter) => letter.error && h("span", { className: "error" }, letter.error), "reason", "error"],
      ["Value", (letter) => rendered(letter.value), "value"],
    ],
    onOpen: (letter) => openRecord(topic, letter.partition, letter.offset, {}, route.signal).catch(showError),
    nothing: () => "No dead letters are waiting to be resent.",
    onLoad(result) {
      loaded = result;
      drawTools();
      onDeadLetter();
      patch(
        footnote,
        result.limit && `Only the oldest ${count(result.limit)} are listed and searched. `,
        "Open a letter to see its traceback. Letters that were resent remain in the tab Records.",
      );
    },
  });
  container.append(panel(null, h("div", { className: "records" }, list), footnote));
}

// `letters` is a list of [partition, offset, source topic].
function resend(route, topic, id, letters) {
  const counts = new Map();
  for (const [, , source] of letters) counts.set(source, (counts.get(source) ?? 0) + 1);
  const plan = h("div");
  const target = input({ placeholder: "their source topics", required: counts.has(null), oninput: drawPlan });

  function drawPlan() {
    const otherTopic = target.value.trim();
    const destinations = otherTopic ? [[otherTopic, letters.length]] : [...counts];
    const lines = destinations.slice(0, MAX_NAMED_TOPICS).map(([name, number]) => {
      if (name === null) return [plural(number, "record"), " without a source topic: enter one below"];
      return [plural(number, "record"), " to ", code(name)];
    });
    const unnamed = destinations.length - lines.length;
    patch(plan, facts(...lines, unnamed > 0 && `the others to ${plural(unnamed, "more topic")}`));
  }

  drawPlan();
  ask({
    title: `Resend ${plural(letters.length, "dead letter")} of ${topic}?`,
    action: "Resend",
    body: [
      plan,
      note(
        "Each letter is resent once, and every group of its destination receives it. ",
        "If a source topic has other groups than the one that failed, you must enter a destination below.",
      ),
      field("Send to another topic", target),
    ],
    async submit() {
      try {
        const positions = letters.map(([partition, offset]) => [partition, offset]);
        const { sent } = await request("resend", {
          topic,
          topic_id: id,
          letters: positions,
          to: target.value.trim() || null,
        });
        const remark = sent < letters.length ? " The others were resent or removed in the meantime." : "";
        notify(`Resent ${plural(sent, "dead letter")}.${remark}`);
      } finally {
        route.refresh(); // some may have been resent before an error
      }
    },
  });
}
