// Formats numbers, times and names for display.

const UTF8 = /[\0-\x7f]+|[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|./gs;
/**
 * Matches characters that are invisible or change the text direction. Unescaped, they could make one name look like
 * another.
 */
const HIDDEN = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;
const ESCAPE = /(\\(?:[\\tnr]|x[\da-fA-F]{2}|u[\da-fA-F]{4}|U000[\da-fA-F]{5}))/;
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const whole = new Intl.NumberFormat("en");
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const rough = new Intl.NumberFormat("en", { maximumSignificantDigits: 3, maximumFractionDigits: 1, roundingPriority: "lessPrecision" });

/**
 * Returns a name or a key on one line. What is not printable is escaped: `\xff`, `\u202e`. A key's own backslashes are
 * doubled, so that they cannot pass for such an escape.
 */
export function printable(name) {
  return (typeof name === "string" ? name : lenient(name, (text) => text.replaceAll("\\", "\\\\"))).replace(HIDDEN, escapeCharacter);
}

function escapeCharacter(character) {
  const code = character.codePointAt(0);
  const long = code > 0xffff ? `\\U${hex(code, 8)}` : `\\u${hex(code, 4)}`;
  return { 9: "\\t", 10: "\\n", 13: "\\r" }[code] ?? (code < 128 ? `\\x${hex(code, 2)}` : long);
}

/** Returns the bytes of a name that is typed as `printable` shows it. A backslash that begins no escape stays one. */
export function parseName(text) {
  const encoded = (part) => [...new TextEncoder().encode(part)];
  const unescaped = (part) => {
    const code = Number.parseInt(part.slice(2), 16);
    return part[1] === "x" ? [code] : encoded({ t: "\t", n: "\n", r: "\r", "\\": "\\" }[part[1]] ?? String.fromCodePoint(code));
  };
  return Uint8Array.from(text.split(ESCAPE).flatMap((part, place) => (place % 2 ? unescaped(part) : encoded(part))));
}

/** Returns bytes as text, with escapes for what is not UTF-8. The valid parts are passed through `convert`. */
export function lenient(bytes, convert = (text) => text) {
  const all = strict(bytes);
  if (all !== null) return convert(all);
  return Array.from(bytes, (byte) => String.fromCharCode(byte)).join("").replace(UTF8, (part) => {
    const some = Uint8Array.from(part, (character) => character.charCodeAt(0)), text = strict(some);
    return text === null ? Array.from(some, (byte) => `\\x${hex(byte, 2)}`).join("") : convert(text);
  });
}

/** Returns bytes as text, or null if they are not UTF-8. */
export function strict(bytes) {
  try {
    return decoder.decode(bytes);
  } catch {
    return null;
  }
}

export function hex(number, digits = 0) {
  return number.toString(16).padStart(digits, "0");
}

export function number(value) {
  return whole.format(value);
}

export function compact(value) {
  return value < 1000 ? rough.format(value) : short.format(value).replace("K", "k");
}

/** Returns "1 key" or "2 keys". */
export function count(value, noun, plural = `${noun}s`) {
  return `${number(value)} ${value === 1 ? noun : plural}`;
}

export function size(bytes) {
  const power = Math.max(0, Math.min(4, Math.floor(Math.log2(bytes) / 10)));
  return `${power ? rough.format(bytes / 1024 ** power) : Math.round(bytes)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** Formats a duration: in milliseconds or fractional seconds below 10 s, and otherwise in its two largest units. */
export function duration(ms) {
  if (ms < 999.5) return `${rough.format(ms)} ms`;
  return ms < 10_000 ? `${rough.format(ms / 1000)} s` : seconds(ms / 1000);
}

export function seconds(value) {
  const all = Math.max(0, Math.floor(value));
  const parts = [[all / 86_400, "d"], [(all / 3600) % 24, "h"], [(all / 60) % 60, "min"], [all % 60, "s"]];
  const first = parts.findIndex(([amount]) => amount >= 1);
  const shown = parts.slice(first, first + 2).filter(([amount]) => amount >= 1);
  return all ? shown.map(([amount, unit]) => `${Math.floor(amount)} ${unit}`).join(" ") : "0 s";
}

/** Formats a local time of day, with the date unless it is today. coord's command line accepts both forms. */
export function clock(timeMs, { hasSeconds = true, hasMs = false } = {}) {
  const time = new Date(timeMs);
  const isToday = time.toDateString() === new Date().toDateString();
  const day = isToday ? "" : `${new Date(timeMs - time.getTimezoneOffset() * 60_000).toISOString().slice(0, 10)} `;
  const fraction = hasMs ? `.${String(time.getMilliseconds()).padStart(3, "0")}` : "";
  return day + time.toTimeString().slice(0, hasSeconds ? 8 : 5) + fraction;
}

/**
 * Turns a node's message into a sentence: removes a prefix such as "etcdserver: ", capitalizes it and adds a period.
 */
export function sentence(text) {
  const bare = printable(text).replace(/^(etcdserver|coord): (mvcc: )?/, "");
  return bare.charAt(0).toUpperCase() + bare.slice(1) + (/[.!?]$/.test(bare) ? "" : ".");
}
