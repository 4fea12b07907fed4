// A table that the server filters, sorts and pages. Its state is in the URL.
import { button, empty, h, input, patch, table } from "./dom.js";
import { count, duration } from "./format.js";
import { showError } from "./route.js";

const TYPING_MS = 150;
const STALE_SECONDS = 15;

// `columns` returns the columns for a response; a column's fourth item is the field that sorts by it. `nothing` returns
// the text for an empty list. `prefix` tells the parameters of two listings on one screen apart.
export function listing(route, operation, { args = () => ({}), columns, nothing, searchLabel, tools, onLoad, onOpen, prefix = "", repeats }) {
  const body = h("div", {}, empty("Loading …"));
  const get = (name) => route.get(prefix + name);
  const state = () => ({ search: get("search"), sort: get("sort"), page: Math.max(1, Math.min(1e9, parseInt(get("page"), 10) || 1)) });
  const reload = route.poll(operation, () => ({ ...args(), listing: state() }), draw, { repeats, onError(error) {
    patch(body);
    showError(error);
  } });
  let timer = null;

  function change(values) {
    route.set(Object.fromEntries(Object.entries({ page: "", ...values }).map(([name, value]) => [prefix + name, value])));
    reload();
  }

  function sortable([title, value, kind = "", name]) {
    if (!name) return [title, value, kind];
    const order = kind.includes("number") ? [`-${name}`, name] : [name, `-${name}`];
    const arrow = { [name]: " ↑", [`-${name}`]: " ↓" }[get("sort")];
    return [button(title + (typeof arrow === "string" ? arrow : ""), () => change({ sort: order[Number(get("sort") === order[0])] }), "sort"), value, kind];
  }

  function draw(result) {
    const { rows, total, page, pages } = result;
    const turn = (text, to) => h("button", { type: "button", disabled: to < 1 || to > pages, onclick: () => change({ page: to }) }, text);
    onLoad?.(result);
    patch(body,
      h("div", {}, sampleStatus(result.status)),
      rows.length ? table(columns(result).filter(Boolean).map(sortable), rows, onOpen) : empty(get("search") ? "Nothing matches the search." : nothing(result)),
      pages > 1 && h("p", { className: "pager" }, h("span", { className: "note" }, `Page ${count(page)} of ${count(pages)} · ${count(total)} in total`), turn("Previous", page - 1), turn("Next", page + 1)));
  }

  const search = searchLabel && input({ type: "search", placeholder: searchLabel, ariaLabel: searchLabel, value: get("search"), oninput: () => {
    clearTimeout(timer);
    timer = setTimeout(() => change({ search: search.value }), TYPING_MS);
  } });
  return h("div", {}, (search || tools) && h("div", { className: "toolbar" }, search, tools), body);
}

// Says so if the numbers on a screen are missing or old.
export function sampleStatus(status) {
  if (!status) return null;
  const age = status.age === null ? "" : `These numbers are ${duration(status.age * 1000)} old. `;
  if (status.error) return h("p", { className: "alert" }, age, status.error);
  if (status.age === null) return h("p", { className: "note" }, "Counting records …");
  return status.age > STALE_SECONDS && h("p", { className: "note" }, age);
}
