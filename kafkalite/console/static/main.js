// The frame of the page: navigation, the metrics stream, and keyboard shortcuts.
import { UNREACHABLE, request, h, listen } from "./dom.js";
import * as cleaner from "./cleaner.js";
import * as groups from "./groups.js";
import * as messages from "./messages.js";
import * as sql from "./sql.js";
import * as topics from "./topics.js";

const SCREENS = { topics, messages, groups, cleaner, sql };
const HISTORY_POINTS = 900;
const container = document.getElementById("screen");
const errorBanner = document.getElementById("error");
const state = { about: null, view: null, history: [] };
let current = null;

function showError(error) {
  errorBanner.hidden = !error;
  errorBanner.textContent = error ? error.message ?? error : "";
}

// A screen's `show` takes its container, the state, and the rest of the URL fragment. It returns the optional
// callbacks `update`, for new metrics, and `end`.
function show() {
  const [name, ...rest] = location.hash.slice(1).split("/");
  const screen = SCREENS[name] ? name : "topics";
  current?.end?.();
  showError(null);
  for (const link of document.querySelectorAll("nav a")) {
    if (link.hash === `#${screen}`) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  container.className = screen;
  container.replaceChildren();
  document.title = `${screen === "sql" ? "SQL" : screen[0].toUpperCase() + screen.slice(1)} · ${state.about.store}`;
  current = SCREENS[screen].show(container, state, { showError, argument: decodeURIComponent(rest.join("/")) });
  if (state.view) current.update?.(state);
}

function receive(view) {
  if (errorBanner.textContent === UNREACHABLE) showError(null);
  if (view.history) state.history = view.history;
  else if (view.point) state.history = [...state.history, view.point].slice(-HISTORY_POINTS);
  if (view.error) return showError(view.error);
  if (!view.topics) return undefined;
  state.view = view;
  state.about.topics = view.topics.map((one) => one.topic);
  // Do not redraw during a click, or while text is selected.
  return document.querySelector(":active") || !getSelection().isCollapsed ? undefined : current.update?.(state);
}

function move(event, step) {
  const row = document.activeElement?.closest?.("tr[tabindex]");
  const next = row ? (step > 0 ? row.nextElementSibling : row.previousElementSibling) : container.querySelector("tr[tabindex]");
  if (next) {
    event.preventDefault();
    next.focus();
  }
}

document.addEventListener("keydown", (event) => {
  if (event.target.closest("input, textarea, select, dialog") || event.ctrlKey || event.metaKey || event.altKey) return;
  const link = document.querySelectorAll("nav a")[Number(event.key) - 1];
  if (link) location.hash = link.hash;
  else if (event.key === "ArrowDown" || event.key === "j") move(event, 1);
  else if (event.key === "ArrowUp" || event.key === "k") move(event, -1);
  else if (event.key === "/") {
    event.preventDefault();
    container.querySelector("input[type=search], textarea")?.focus();
  }
});

history.replaceState(null, "", location.pathname + location.hash); // without the token
try {
  state.about = await request("store");
  const name = state.about.store.split("/").pop(); // a phone has no room for more
  document.getElementById("store").replaceChildren(
    h("span", { className: "path", title: state.about.store }, h("span", { className: "wide" }, state.about.store.slice(0, -name.length)), name),
    h("span", { className: "badge" }, state.about.write ? "read-write" : "read-only"));
  addEventListener("hashchange", show);
  show();
  listen("metrics", {}, receive, () => {
    showError(UNREACHABLE);
    return true;
  });
} catch (error) {
  showError(error);
}
