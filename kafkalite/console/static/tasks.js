// Background tasks: their counts, their tracebacks, and retry and cancel.
import { request } from "./api.js";
import { ask, copyButton, facts, notify, openDialog } from "./dialog.js";
import { badge, button, code, empty, h, heading, href, input, note, panel, patch, table, tiles } from "./dom.js";
import { count, formatTime, plural } from "./format.js";
import { showError } from "./route.js";

const TITLES = { FAILED: "Failed", READY: "Ready", RUNNING: "Running", SUCCESSFUL: "Successful" };
const TONES = { FAILED: "bad", READY: "neutral", RUNNING: "warning" };
const ACTIONS = {
  FAILED: { action: "retry", verb: "Retry", done: "Retried", effect: "Each runs again now, with the same arguments and all of its attempts." },
  READY: { action: "cancel", verb: "Cancel", done: "Canceled", effect: "Each is marked as failed. One that has started by then is stopped." },
  RUNNING: { action: "cancel", verb: "Cancel", done: "Canceled", effect: "Each is stopped as after a timeout, and then marked as failed. Its transaction is not stored." },
};
const MAX_LISTED = 200;
const MAX_SHOWN_CHARACTERS = 20000;
const time = (text) => text && formatTime(text).slice(0, 19);

export function show(container, route) {
  const status = Object.hasOwn(TITLES, route.get("status")) ? route.get("status") : "FAILED";
  const [tabs, tools, list] = [h("div"), h("div", { className: "buttons last" }), h("div")];
  const search = input({ type: "search", placeholder: "Task name", ariaLabel: "Task name", value: route.get("name"), onchange() {
    route.set({ name: search.value.trim() });
    route.refresh();
  } });
  container.append(heading("Tasks"), tabs, panel(null, h("div", { className: "toolbar" }, search, tools), list));

  route.poll("tasks", () => ({ status, prefix: route.path[1] ?? "", name: route.get("name") }), ({ prefixes, prefix, counts, rows }) => {
    if (!prefixes) return patch(list, empty("This store has no tasks. ", code("kafkalite.tasks"), " and the Django backend create them."));
    const tasks = rows.map(([id, name, at, reason, isCanceled]) => ({ id, name, at, reason, isCanceled }));
    const tab = (target, isCurrent, ...text) => h("a", { href: target, ariaCurrent: isCurrent ? "page" : null }, text);
    patch(tabs,
      prefixes.length > 1 && h("nav", { className: "tabs", ariaLabel: "Applications" }, prefixes.map((one) => tab(href(["tasks", one], { status }), one === prefix, one))),
      h("nav", { className: "tabs", ariaLabel: "Statuses" }, Object.entries(TITLES).map(([one, title]) =>
        tab(href(["tasks", prefix], { status: one }), one === status, title, h("span", { className: "count" }, count(counts[one]))))));
    const ids = tasks.filter((one) => !one.isCanceled).map((one) => one.id).reverse();
    patch(tools, route.about.write && ACTIONS[status] && ids.length > 0
      && button(`${ACTIONS[status].verb} ${count(ids.length)} listed`, () => change(route, prefix, status, ids), "main"));
    return patch(list, tasks.length ? table([
      ["Task", (one) => [h("b", {}, one.name), h("span", { className: "error" }, one.reason)], "name"],
      [status === "FAILED" || status === "SUCCESSFUL" ? "Finished" : "Enqueued", (one) => time(one.at)],
      ["ID", (one) => code(one.id), "wide"],
    ], tasks, (one) => open(route, prefix, one.id).catch(showError)) : empty(`There are no ${TITLES[status].toLowerCase()} tasks${route.get("name") && " with this name"}.`),
    tasks.length === MAX_LISTED && note(`These are the newest ${MAX_LISTED}. `, code("kafkalite tasks"), " lists, retries and cancels any number."));
  });
}

async function open(route, prefix, id) {
  const task = await request("task", { prefix, task_id: id }, route.signal);
  const section = (title, text) => (text ? [
    h("h3", {}, title, h("span", { className: "last" }, copyButton(`Copy: ${title}`, () => text))),
    h("pre", { tabIndex: 0 }, text.length > MAX_SHOWN_CHARACTERS ? `${text.slice(0, MAX_SHOWN_CHARACTERS)}…` : text),
  ] : null);
  const isStopping = task.status === "RUNNING" && task.canceled_at;
  const dialog = openDialog(task.name, "large",
    tiles({
      Status: badge(TITLES[task.status], TONES[task.status]), ID: id, Queue: task.queue_name, Enqueued: time(task.enqueued_at),
      Due: time(task.retry_at ?? task.run_after), Started: time(task.started_at), Finished: time(task.finished_at), Worker: task.worker_ids?.at(-1),
      Canceled: time(task.canceled_at), Reruns: task.reruns,
    }, "facts"),
    task.waiting_for && note(`It is waiting for ${task.waiting_for}`),
    section("Reason of the last rerun", task.rerun_reason),
    section("Arguments", task.arguments), section("Return value", task.return_value), section("Why it cannot run", task.blocked_by?.traceback),
    task.errors?.map((one, index) => section(`Error ${index + 1}`, one.traceback)).reverse(),
    route.about.write && ACTIONS[task.status] && !isStopping && h("div", { className: "buttons end" },
      button(`${ACTIONS[task.status].verb} task`, async () => await change(route, prefix, task.status, [id]) && dialog.close(), "main")));
}

function change(route, prefix, status, ids) {
  const { action, verb, done, effect } = ACTIONS[status];
  return ask({
    title: `${verb} ${plural(ids.length, "task")}?`,
    action: `${verb} ${plural(ids.length, "task")}`,
    isDestructive: action === "cancel",
    body: facts(effect),
    async submit() {
      try {
        const changed = await request("change_tasks", { prefix, action, ids });
        notify(`${done} ${plural(changed, "task")}.${changed < ids.length ? " The others have changed, or a task with their unique key is waiting." : ""}`);
      } finally {
        route.refresh();
      }
    },
  });
}
