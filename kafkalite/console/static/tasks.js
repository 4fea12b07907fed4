// Background tasks: their counts, their tracebacks, and retry and cancel.
import { request } from "./api.js";
import { ask, copyButton, facts, notify, openDialog } from "./dialog.js";
import { badge, button, code, empty, h, heading, href, input, note, panel, patch, table, tiles } from "./dom.js";
import { count, formatTime, plural } from "./format.js";
import { outageAlert } from "./listing.js";
import { showError } from "./route.js";

const TITLES = { FAILED: "Failed", READY: "Ready", RUNNING: "Running", SUCCESSFUL: "Successful" };
const TONES = { FAILED: "bad", READY: "neutral", RUNNING: "warning" };
const ACTIONS = {
  FAILED: {
    action: "retry",
    verb: "Retry",
    done: "Retried",
    effect: "Each runs again now, with the same arguments and all of its attempts.",
  },
  READY: {
    action: "cancel",
    verb: "Cancel",
    done: "Canceled",
    effect: "Each is marked as failed. One that has started by then is stopped.",
  },
  RUNNING: {
    action: "cancel",
    verb: "Cancel",
    done: "Canceled",
    effect: "Each is stopped as after a timeout, and then marked as failed. Its transaction is not stored.",
  },
};
const MAX_LISTED = 200;
const MAX_SHOWN_CHARACTERS = 20000;
const time = (text) => text && formatTime(text).slice(0, 19);

export function show(container, route) {
  const status = Object.hasOwn(TITLES, route.get("status")) ? route.get("status") : "FAILED";
  const tabs = h("div");
  const tools = h("div", { className: "buttons last" });
  const list = h("div");
  const search = input({
    type: "search",
    placeholder: "Task name",
    ariaLabel: "Task name",
    value: route.get("name"),
    onchange() {
      route.set({ name: search.value.trim() });
      route.refresh();
    },
  });
  const toolbar = h("div", { className: "toolbar" }, search, tools);
  container.append(heading("Tasks"), outageAlert(route), tabs, panel(null, toolbar, list));

  route.poll("tasks", () => ({ status, prefix: route.path[1] ?? "", name: route.get("name") }), draw);

  function draw(page) {
    const { prefixes, prefix, rows } = page;
    if (!prefixes) {
      patch(list, empty("This store has no tasks. ", code("kafkalite.tasks"), " and the Django backend create them."));
      return;
    }
    const tasks = rows.map(([id, name, at, reason, isCanceled]) => ({ id, name, at, reason, isCanceled }));
    drawTabs(prefixes, prefix, page);
    drawTools(prefix, tasks);
    drawList(prefix, tasks, page.is_list_partial);
  }

  function drawTabs(prefixes, prefix, page) {
    const tab = (target, isCurrent, ...text) => h("a", { href: target, ariaCurrent: isCurrent ? "page" : null }, text);
    const applicationTabs = prefixes.map((tabPrefix) =>
      tab(href(["tasks", tabPrefix], { status }), tabPrefix === prefix, tabPrefix),
    );
    const statusTabs = Object.entries(TITLES).map(([tabStatus, title]) => {
      const total = h("span", { className: "count" }, countText(page, tabStatus));
      return tab(href(["tasks", prefix], { status: tabStatus }), tabStatus === status, title, total);
    });
    patch(
      tabs,
      prefixes.length > 1 && h("nav", { className: "tabs", ariaLabel: "Applications" }, applicationTabs),
      h("nav", { className: "tabs", ariaLabel: "Statuses" }, statusTabs),
    );
  }

  function drawTools(prefix, tasks) {
    const ids = tasks
      .filter((task) => !task.isCanceled)
      .map((task) => task.id)
      .reverse();
    const canChange = route.about.write && ACTIONS[status] && ids.length > 0;
    patch(
      tools,
      canChange &&
        button(`${ACTIONS[status].verb} ${count(ids.length)} listed`, () => change(route, prefix, status, ids), "main"),
    );
  }

  function drawList(prefix, tasks, isPartial) {
    if (!tasks.length && !isPartial) {
      const qualifier = route.get("name") ? " with this name" : "";
      patch(list, empty(`There are no ${TITLES[status].toLowerCase()} tasks${qualifier}.`));
      return;
    }

    const isFinished = status === "FAILED" || status === "SUCCESSFUL";
    const columns = [
      ["Task", (task) => [h("b", {}, task.name), h("span", { className: "error" }, task.reason)], "name"],
      [isFinished ? "Finished" : "Enqueued", (task) => time(task.at)],
      ["ID", (task) => code(task.id), "wide"],
    ];
    let scope = `These are the newest ${MAX_LISTED}. `;
    if (isPartial && !isFinished) {
      scope = `There are too many tasks to read them all. Only the last ${MAX_LISTED} of each queue were searched. `;
    } else if (isPartial && tasks.length < MAX_LISTED) {
      scope = "There are too many results to read them all. Only the newest were searched. ";
    }
    patch(
      list,
      table(columns, tasks, (task) => open(route, prefix, task.id).catch(showError)),
      (isPartial || tasks.length === MAX_LISTED) &&
        note(scope, code("kafkalite tasks"), " lists, retries and cancels any number."),
    );
  }
}

function countText(page, status) {
  const text = count(page.counts[status]);
  if (status === "READY" && page.is_ready_estimated) return `about ${text}`;
  if (status === "FAILED" && page.is_failed_capped) return `at least ${text}`;
  return text;
}

function section(title, text) {
  if (!text) return null;
  const shown = text.length > MAX_SHOWN_CHARACTERS ? `${text.slice(0, MAX_SHOWN_CHARACTERS)}…` : text;
  return [
    h(
      "h3",
      {},
      title,
      h(
        "span",
        { className: "last" },
        copyButton(`Copy: ${title}`, () => text),
      ),
    ),
    h("pre", { tabIndex: 0 }, shown),
  ];
}

async function open(route, prefix, id) {
  const task = await request("task", { prefix, task_id: id }, route.signal);
  const isStopping = task.status === "RUNNING" && task.canceled_at;
  const canChange = route.about.write && ACTIONS[task.status] && !isStopping;

  async function changeAndClose() {
    if (await change(route, prefix, task.status, [id])) dialog.close();
  }

  const dialog = openDialog(
    task.name,
    "large",
    tiles(
      {
        Status: badge(TITLES[task.status], TONES[task.status]),
        ID: id,
        Queue: task.queue_name,
        Enqueued: time(task.enqueued_at),
        Due: time(task.retry_at ?? task.run_after),
        Started: time(task.started_at),
        Finished: time(task.finished_at),
        Worker: task.worker_ids?.at(-1),
        Canceled: time(task.canceled_at),
        Reruns: task.reruns,
      },
      "facts",
    ),
    task.waiting_for && note(`It is waiting for ${task.waiting_for}`),
    section("Reason of the last rerun", task.rerun_reason),
    section("Arguments", task.arguments),
    section("Return value", task.return_value),
    section("Why it cannot run", task.blocked_by?.traceback),
    task.errors?.map((error, index) => section(`Error ${index + 1}`, error.traceback)).reverse(),
    canChange &&
      h("div", { className: "buttons end" }, button(`${ACTIONS[task.status].verb} task`, changeAndClose, "main")),
  );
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
        const remark =
          changed < ids.length ? " The others have changed, or a task with their unique key is waiting." : "";
        notify(`${done} ${plural(changed, "task")}.${remark}`);
      } finally {
        route.refresh();
      }
    },
  });
}
