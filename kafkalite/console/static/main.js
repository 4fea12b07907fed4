// The frame of the page: navigation and keyboard shortcuts.
import { rememberToken, request } from "./api.js";
import { badge, fill, h } from "./dom.js";
import * as groups from "./groups.js";
import * as overview from "./overview.js";
import * as queries from "./queries.js";
import { Route, showError } from "./route.js";
import * as schemas from "./schemas.js";
import * as sql from "./sql.js";
import * as tasks from "./tasks.js";
import * as topics from "./topics.js";

// A screen's `show` takes its container and the route.
const SCREENS = new Map(Object.entries({ topics, groups, tasks, schemas, queries, sql, overview }));
const container = document.getElementById("screen");
const links = [...document.querySelectorAll("#screens a")];
let route = null;

function show(about) {
  const previous = route?.path ?? [];
  route?.leave();
  route = new Route(about, location.hash);
  const screen = SCREENS.has(route.path[0]) ? route.path[0] : "topics";

  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
  for (const link of links) link.ariaCurrent = link.hash === `#${screen}` ? "page" : null;
  document.title = `${route.path[1] ?? links.find((link) => link.ariaCurrent).textContent} · ${about.store}`;
  if (previous[0] !== route.path[0] || previous[1] !== route.path[1]) scrollTo(0, 0);

  container.className = screen;
  container.replaceChildren();
  SCREENS.get(screen).show(container, route);
}

// Moves the focus to the next row of a table, or with a negative step to the previous one.
function move(event, step) {
  const row = document.activeElement?.closest?.("tr[tabindex]");
  let next;
  if (!row) next = container.querySelector("tr[tabindex]");
  else if (step > 0) next = row.nextElementSibling;
  else next = row.previousElementSibling;

  if (next) {
    event.preventDefault();
    next.focus();
  }
}

document.addEventListener("keydown", (event) => {
  const isTyping = event.target.closest("input, textarea, select");
  const hasModifier = event.ctrlKey || event.metaKey || event.altKey;
  if (isTyping || hasModifier || document.querySelector("dialog")) return;

  const link = links[Number(event.key) - 1];
  if (link) {
    location.hash = link.hash;
  } else if (event.key === "ArrowDown" || event.key === "j") {
    move(event, 1);
  } else if (event.key === "ArrowUp" || event.key === "k") {
    move(event, -1);
  } else if (event.key === "/") {
    event.preventDefault();
    container.querySelector("input[type=search], textarea")?.focus();
  }
});

try {
  const about = await request("about");
  rememberToken();

  // Only the last part of a path is shown, because a phone has no room for more.
  const name = about.store
    .replace(/[/\\]$/, "")
    .split(/[/\\]/)
    .pop();
  const mode = about.write ? badge("read-write", "warning") : badge("read-only");
  mode.title = about.write ? "" : "Start the console with --write to make changes";
  fill(
    document.getElementById("store"),
    h("span", { className: "path", title: about.store }, about.is_remote ? about.store : name),
    mode,
  );

  addEventListener("hashchange", () => show(about));
  show(about);
} catch (error) {
  showError(error);
}
