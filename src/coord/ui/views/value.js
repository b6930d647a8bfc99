// Displays a value as text, JSON or hex, and converts edited text back to bytes.

import { bytes } from "../coord.js";
import { h } from "../page/dom.js";
import { hex, size, strict } from "../page/format.js";

const SHOWN_BYTES_MAX = 256 * 1024;
const JSON_TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;
const INDENT_MAX = 40;
const shown = new WeakMap();

/** Returns the text of a value, or null if it is binary. */
export function textOf(value) {
  const text = strict(value);
  return text === null || /[^\P{Cc}\t\n\r]/u.test(text) ? null : text;
}

/** Returns the formats that fit a value, the best first. */
export function formatsOf(value) {
  const text = textOf(value);
  return text === null ? ["hex"] : [...(indented(text) === null ? [] : ["JSON"]), "text", "hex"];
}

/**
 * Returns the text of a JSON object or array with indentation, or null for any other text. It works on tokens, because
 * parsing and `JSON.stringify` would round large numbers.
 */
export function indented(text) {
  if (text.length > SHOWN_BYTES_MAX || !/^\s*[{[]/.test(text)) return null;
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  let depth = 0;
  const newLine = (change) => `\n${"  ".repeat(Math.min((depth += change), INDENT_MAX))}`;
  return text.match(JSON_TOKEN).map((token) => {
    if (token === "{" || token === "[") return token + newLine(1);
    if (token === "}" || token === "]") return newLine(-1) + token;
    return token === "," ? token + newLine(0) : token === ":" ? ": " : token;
  }).join("");
}

/**
 * Returns the JSON syntax error in `after`, if `before` was a valid JSON object, array or string. Otherwise returns "".
 */
export function brokenJson(before, after) {
  const text = strict(before) ?? "";
  return /^\s*[{["]/.test(text) && !jsonError(text) ? jsonError(strict(after) ?? "") : "";
}

function jsonError(text) {
  try {
    JSON.parse(text);
    return "";
  } catch (error) {
    return error.message;
  }
}

export function hexLines(value, line = (digits) => digits) {
  return Array.from({ length: Math.ceil(value.length / 16) }, (_, row) => {
    const some = [...value.subarray(16 * row, 16 * row + 16)];
    return line(some.map((byte) => hex(byte, 2)).join(" "), 16 * row, some);
  }).join("\n");
}

function dumpLine(digits, offset, some) {
  return `${hex(offset, 6)}  ${digits.padEnd(47)}  ${String.fromCharCode(...some.map((byte) => (byte < 32 || byte > 126 ? 46 : byte)))}`;
}

export function showValue(value, format) {
  if (!value.length) return h("p.note", "The value is empty.");
  if (shown.get(value)?.format !== format) {
    const isCut = format === "hex" && value.length > SHOWN_BYTES_MAX;
    const text = format === "hex" ? hexLines(value.subarray(0, SHOWN_BYTES_MAX), dumpLine) : format === "JSON" ? indented(textOf(value)) : textOf(value);
    shown.set(value, { format, view: h("div", h("pre.value", { class: format, tabindex: 0 }, text),
      isCut && h("p.note", `These are the first ${size(SHOWN_BYTES_MAX)}.`)) });
  }
  return shown.get(value).view;
}

/**
 * Returns `{format, text, parse}` for editing a value. The format is chosen so that `parse(text)` returns the original
 * bytes.
 */
export function editorFor(value) {
  const text = textOf(value);
  // A textarea turns each carriage return into a line feed, so text with carriage returns needs another format.
  if (text !== null && !text.includes("\r")) return { format: "text", text, parse: bytes };
  if (text !== null && !/[\r\n]/.test(text.replaceAll("\r\n", ""))) {
    return { format: "text with CR LF", text: text.replaceAll("\r", ""), parse: (edited) => bytes(edited.replaceAll("\n", "\r\n")) };
  }
  return { format: "hex", text: hexLines(value), parse: parseHex };
}

function parseHex(text) {
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) throw new RangeError("Write each byte as two hex digits, such as 0a.");
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => parseInt(pair, 16));
}
