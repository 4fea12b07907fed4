// Colors JSON, and marks search hits. It works on text, which may be truncated, and never parses it.
import { h } from "./dom.js";

const TOKEN = /("(?:[^"\\\n]|\\.)*"?)(\s*:)?|-?\d[\d.eE+-]*|\b(?:true|false|null)\b/g;
const MAX_TOKENS = 6000;
const MAX_HITS = 500;

// The pattern of a search text. As on the server, the space after the name of a JSON field is optional.
export function patternOf(text) {
  if (!text) return null;
  const escaped = text.replace(/[.*+?^${}()|[\]\\/]/g, "\\$&");
  return new RegExp(escaped.replace(/": ?/g, '": ?'), "giu");
}

function tokenClass([token, string, colon]) {
  if (colon) return "json-name";
  if (string) return "json-string";
  return /\d/.test(token) ? "json-number" : "json-literal";
}

// Divides JSON into consecutive pieces [start, end, class]. The text between two tokens has no class.
function* tokens(text) {
  let end = 0;
  let count = 0;
  for (const match of text.matchAll(TOKEN)) {
    count += 1;
    if (count > MAX_TOKENS) break;

    const [token, string] = match;
    yield [end, match.index, ""];
    end = match.index + (string ?? token).length;
    yield [match.index, end, tokenClass(match)];
  }
  yield [end, text.length, ""];
}

// Lets a line wrap after a comma. Without spaces, it would otherwise wrap anywhere, even inside a number.
function breakable(text) {
  const pieces = text.split(/(?<=,)(?! )/);
  if (pieces.length > MAX_TOKENS) return text;
  return pieces.map((piece) => (piece.endsWith(",") ? [piece, h("wbr")] : piece));
}

// Returns the [start, end] of each search hit.
function findHits(text, pattern) {
  const hits = [];
  for (const match of text.matchAll(pattern)) {
    hits.push([match.index, match.index + match[0].length]);
    if (hits.length === MAX_HITS) break;
  }
  return hits;
}

// Returns the nodes of a text. A hit that spans several tokens becomes adjacent marks.
export function highlight(text, isJson, pattern = null) {
  const hits = pattern ? findHits(text, pattern) : [];
  const pieces = isJson ? tokens(text) : [[0, text.length, ""]];
  const nodes = [];
  for (let [start, end, className] of pieces) {
    while (start < end) {
      while (hits.length && hits[0][1] <= start) hits.shift();
      const [hitStart, hitEnd] = hits[0] ?? [end, end];
      const isInHit = hitStart <= start;
      const stop = Math.min(end, isInHit ? hitEnd : hitStart);
      const part = breakable(text.slice(start, stop));

      if (isInHit) nodes.push(h("mark", {}, part));
      else if (className) nodes.push(h("span", { className }, part));
      else nodes.push(part);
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
  const properties = part.error ? { className: "problem", title: part.error } : {};
  return h("span", properties, part.start ? "… " : null, nodes, part.truncated && " …");
}
