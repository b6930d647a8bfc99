// Shows a line-by-line diff of two values.

import { h } from "../page/dom.js";
import { count, printable } from "../page/format.js";
import { hexLines, indented, textOf } from "./value.js";

const CONTEXT_LINES = 3;
const LINES_MAX = 2000;
/** Of a longer line, only the part around its change is shown. A browser takes seconds to wrap a line of a megabyte. */
const LONG_LINE = 2000;
const CONTEXT_CHARACTERS = 60;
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

/** Returns how many items two arrays have in common at their beginning, and how many more at their end. */
function commonEnds(before, after) {
  const shortest = Math.min(before.length, after.length);
  let head = 0, tail = 0;
  while (head < shortest && before[head] === after[head]) head++;
  while (head + tail < shortest && before.at(-1 - tail) === after.at(-1 - tail)) tail++;
  return [head, tail];
}

/** Returns `[sign, line]` for each line, by the longest common subsequence. */
function changes(before, after) {
  const [head, tail] = commonEnds(before, after);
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

/** Tells each removed line which added line takes its place, and the other way round, as its third item. */
function pairUp(lines) {
  let removed = [], paired = 0;
  for (const line of lines) {
    if (line[0] === " ") {
      [removed, paired] = [[], 0];
    } else if (line[0] === "−") {
      removed.push(line);
    } else if (paired < removed.length) {
      line.push(removed[paired][1]);
      removed[paired++].push(line[1]);
    }
  }
}

/** Shows a line. In a long one, the part that differs from the line `other` is marked, and most of the rest left out. */
function excerpt(line, other = "") {
  if (line.length <= LONG_LINE) return visible(line);
  const mine = [...line], theirs = [...other], [head, tail] = commonEnds(mine, theirs), end = mine.length - tail;
  const part = (from, to) => visible(mine.slice(Math.max(0, from), to).join(""));
  const gap = (length) => length > 0 && h("span.faint", ` ⋯ ${count(length, "character")} ⋯ `);
  const middle = end - head <= LONG_LINE ? part(head, end) : [part(head, head + LONG_LINE / 2), gap(end - head - LONG_LINE), part(end - LONG_LINE / 2, end)];
  return [gap(head - CONTEXT_CHARACTERS), part(head - CONTEXT_CHARACTERS, head), h(other ? "mark" : "span", middle),
    part(end, end + CONTEXT_CHARACTERS), gap(tail - CONTEXT_CHARACTERS)];
}

function render(lines) {
  const isChange = ([sign]) => sign !== " ";
  if (!lines.some(isChange)) return h("p.note", "The values are equal.");
  pairUp(lines);
  const rows = [];
  lines.forEach((line, place) => {
    if (lines.slice(Math.max(0, place - CONTEXT_LINES), place + CONTEXT_LINES + 1).some(isChange)) rows.push(line);
    else if (rows.at(-1)?.[0] !== "⋯") rows.push(["⋯", ""]);
  });
  return h("pre.diff", { tabindex: 0 },
    rows.slice(0, LINES_MAX).map(([sign, line, other]) => h({ "+": "ins", "−": "del" }[sign] ?? "span", `${sign} `, excerpt(line, other))),
    rows.length > LINES_MAX && h("span", `⋯ and ${count(rows.length - LINES_MAX, "more line")}`));
}
