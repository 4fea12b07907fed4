// Colors JSON, and marks search hits. It works on text, which may be truncated, and never parses it.
import { h } from "./dom.js";

const TOKEN = /("(?:[^"\\\n]|\\.)*"?)(\s*:)?|-?\d[\d.eE+-]*|\b(?:true|false|null)\b/g;
const MAX_TOKENS = 6000;
const MAX_HITS = 500;

// The pattern of a search text. As on the server, the space after the name of a JSON field is optional.
export function patternOf(text) {
  return text ? new RegExp(text.replace(/[.*+?^${}()|[\]\\/]/g, "\\$&").replace(/": ?/g, '": ?'), "giu") : null;
}

function* tokens(text) {
  let [end, count] = [0, 0];
  for (const found of text.matchAll(TOKEN)) {
    if (++count > MAX_TOKENS) break;
    const [all, string, colon] = found;
    yield [end, found.index, ""];
    end = found.index + (string ?? all).length;
    yield [found.index, end, colon ? "json-name" : string ? "json-string" : /\d/.test(all) ? "json-number" : "json-literal"];
  }
  yield [end, text.length, ""];
}

// Lets a line wrap after a comma. Without spaces, it would otherwise wrap anywhere, even inside a number.
function breakable(text) {
  const pieces = text.split(/(?<=,)(?! )/);
  return pieces.length > MAX_TOKENS ? text : pieces.map((piece) => (piece.endsWith(",") ? [piece, h("wbr")] : piece));
}

// Returns the nodes of a text. A hit that spans several tokens becomes adjacent marks.
export function highlight(text, isJson, pattern = null) {
  const hits = [];
  for (const found of pattern ? text.matchAll(pattern) : []) {
    if (hits.push([found.index, found.index + found[0].length]) === MAX_HITS) break;
  }
  const nodes = [];
  for (let [start, end, className] of isJson ? tokens(text) : [[0, text.length, ""]]) {
    while (start < end) {
      while (hits.length && hits[0][1] <= start) hits.shift();
      const [from, to] = hits[0] ?? [end, end];
      const stop = Math.min(end, from <= start ? to : from);
      const part = breakable(text.slice(start, stop));
      nodes.push(from <= start ? h("mark", {}, part) : className ? h("span", { className }, part) : part);
      start = stop;
    }
  }
  return nodes;
}

// The nodes of a key, value or field, as the server's `render` describes it.
export function rendered(part, pattern = null) {
  if (part.text === null) return h("i", { className: "null" }, "null");
  if (part.text === "") return h("i", { className: "null" }, "empty");
  const nodes = highlight(part.text, ["json", "msgpack"].includes(part.type), pattern);
  return h("span", part.error ? { className: "problem", title: part.error } : {}, part.start ? "… " : null, nodes, part.truncated && " …");
}
