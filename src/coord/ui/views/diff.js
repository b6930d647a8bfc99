// Shows a line-by-line diff of two values.

import { h } from "../page/dom.js";
import { count, printable } from "../page/format.js";
import { hexLines, indented, textOf } from "./value.js";

const CONTEXT_LINES = 3;
const LINES_MAX = 2000;
/**
 * The limit on old lines times new lines for the quadratic diff algorithm. Above it, the whole changed region is shown
 * as removed and then added.
 */
const PAIRS_MAX = 1_000_000;
const NOTHING = new Uint8Array();
const made = new WeakMap();

/** Each of the two values is null if the key does not exist at that time. */
export function diff(before, after) {
  if (before && after) return diffOfValues(before, after);
  if (before?.length || after?.length) return diffOfValues(before ?? NOTHING, after ?? NOTHING);
  return h("p.note", before ? "The key is deleted. Its value was empty." : after ? "The key is created with an empty value." : "The key does not exist.");
}

function diffOfValues(before, after) {
  if (made.get(after)?.before !== before) made.set(after, { before, view: render(changes(...linesOf(before, after))) });
  return made.get(after).view;
}

function linesOf(...values) {
  const texts = values.map(textOf);
  const json = texts.map((text) => text && indented(text));
  // Compare binary values as hex, and JSON values in indented form. But if indenting makes them equal, they differ only
  // in white space, so compare the raw text.
  const chosen = texts.includes(null) ? values.map((value) => hexLines(value)) : json.includes(null) || json[0] === json[1] ? texts : json;
  return chosen.map((text) => (text ? text.split("\n") : []));
}

/** Returns `[sign, line]` for each line, by the longest common subsequence. */
function changes(before, after) {
  const shortest = Math.min(before.length, after.length);
  let head = 0, tail = 0;
  while (head < shortest && before[head] === after[head]) head++;
  while (head + tail < shortest && before.at(-1 - tail) === after.at(-1 - tail)) tail++;
  const old = before.slice(head, before.length - tail), now = after.slice(head, after.length - tail);
  const common = old.length * now.length <= PAIRS_MAX ? commonLengths(old, now) : null;
  const lines = before.slice(0, head).map((line) => [" ", line]);
  for (let i = 0, j = 0; i < old.length || j < now.length;) {
    if (common && old[i] === now[j]) {
      lines.push([" ", old[i++]]);
      j++;
    } else if (j === now.length || (i < old.length && (!common || common[i + 1][j] >= common[i][j + 1]))) {
      lines.push(["−", old[i++]]);
    } else {
      lines.push(["+", now[j++]]);
    }
  }
  return lines.concat(before.slice(before.length - tail).map((line) => [" ", line]));
}

function commonLengths(old, now) {
  const lengths = Array.from({ length: old.length + 1 }, () => new Uint16Array(now.length + 1));
  for (let i = old.length - 1; i >= 0; i--) {
    for (let j = now.length - 1; j >= 0; j--) {
      lengths[i][j] = old[i] === now[j] ? lengths[i + 1][j + 1] + 1 : Math.max(lengths[i + 1][j], lengths[i][j + 1]);
    }
  }
  return lengths;
}

/** Escapes invisible characters, such as a carriage return. Otherwise a removed and an added line could look the same. */
function visible(line) {
  return line.split("\t").map(printable).join("\t");
}

function render(lines) {
  const isChange = ([sign]) => sign !== " ";
  if (!lines.some(isChange)) return h("p.note", "The values are equal.");
  const rows = [];
  lines.forEach((line, place) => {
    if (lines.slice(Math.max(0, place - CONTEXT_LINES), place + CONTEXT_LINES + 1).some(isChange)) rows.push(line);
    else if (rows.at(-1)?.[0] !== "⋯") rows.push(["⋯", ""]);
  });
  return h("pre.diff", { tabindex: 0 },
    rows.slice(0, LINES_MAX).map(([sign, line]) => h({ "+": "ins", "−": "del" }[sign] ?? "span", `${sign} ${visible(line)}`)),
    rows.length > LINES_MAX && h("span", `⋯ and ${count(rows.length - LINES_MAX, "more line")}`));
}
