// A table that the server filters, sorts and pages. Its state is in the URL.
import { button, empty, h, input, patch, table } from "./dom.js";
import { count, duration } from "./format.js";
import { showError } from "./route.js";

const TYPING_MS = 150;
const STALE_SECONDS = 15;

// Returns a table of the rows that the API's `operation` returns. `columns` returns the columns for a response: each is
// [title, value of a row, class of its cells, field to sort by], or false to leave it out. `nothing` returns the text for
// an empty list. `prefix` tells the parameters of two listings on one screen apart.
export function listing(
  route,
  operation,
  { args = () => ({}), columns, nothing, searchLabel, tools, onLoad, onOpen, prefix = "", repeats },
) {
  const body = h("div", {}, empty("Loading …"));
  const get = (name) => route.get(prefix + name);
  const reload = route.poll(operation, () => ({ ...args(), listing: state() }), draw, { repeats, onError });
  let timer = null;

  function state() {
    const page = parseInt(get("page"), 10) || 1;
    return { search: get("search"), sort: get("sort"), page: Math.max(1, Math.min(1e9, page)) };
  }

  function onError(error) {
    patch(body);
    showError(error);
  }

  // Any change returns to the first page, unless it sets the page.
  function change(values) {
    const entries = Object.entries({ page: "", ...values });
    route.set(Object.fromEntries(entries.map(([name, value]) => [prefix + name, value])));
    reload();
  }

  function sortable([title, value, kind = "", name]) {
    if (!name) return [title, value, kind];

    let arrow = "";
    if (get("sort") === name) arrow = " ↑";
    else if (get("sort") === `-${name}`) arrow = " ↓";

    // The first click sorts numbers in descending order, and text in ascending order.
    const [first, second] = kind.includes("number") ? [`-${name}`, name] : [name, `-${name}`];
    const toggle = () => change({ sort: get("sort") === first ? second : first });
    return [button(title + arrow, toggle, "sort"), value, kind];
  }

  function draw(result) {
    const { rows } = result;
    onLoad?.(result);

    let content;
    if (rows.length) content = table(columns(result).filter(Boolean).map(sortable), rows, onOpen);
    else content = empty(get("search") ? "Nothing matches the search." : nothing(result));
    patch(body, h("div", {}, sampleStatus(result.status)), content, result.pages > 1 && pager(result));
  }

  function pager({ total, page, pages }) {
    const turn = (text, to) =>
      h("button", { type: "button", disabled: to < 1 || to > pages, onclick: () => change({ page: to }) }, text);
    const position = `Page ${count(page)} of ${count(pages)} · ${count(total)} in total`;
    return h(
      "p",
      { className: "pager" },
      h("span", { className: "note" }, position),
      turn("Previous", page - 1),
      turn("Next", page + 1),
    );
  }

  const search =
    searchLabel &&
    input({
      type: "search",
      placeholder: searchLabel,
      ariaLabel: searchLabel,
      value: get("search"),
      oninput: () => {
        clearTimeout(timer);
        timer = setTimeout(() => change({ search: search.value }), TYPING_MS);
      },
    });
  return h("div", {}, (search || tools) && h("div", { className: "toolbar" }, search, tools), body);
}

// Returns an element that says so while the store does not respond. A screen's own requests may then wait for minutes,
// and leave its last numbers in place. `onStatus` is told whether there is an outage.
export function outageAlert(route, onStatus) {
  const element = h("div");
  route.poll(
    "status",
    () => ({}),
    (status) => {
      patch(element, status.error && sampleStatus(status));
      onStatus?.(Boolean(status.error));
    },
  );
  return element;
}

// Returns a message if the numbers on a screen are missing or old.
export function sampleStatus(status) {
  if (!status) return null;
  const age = status.age === null ? "" : `These numbers are ${duration(status.age * 1000)} old. `;
  if (status.error) return h("p", { className: "alert" }, age, status.error);
  if (status.age === null) return h("p", { className: "note" }, "Counting records …");
  return status.age > STALE_SECONDS && h("p", { className: "note" }, age);
}
