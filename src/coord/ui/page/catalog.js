// Which queues and jobs the user may see. client/layout/catalog.py defines their markers.

import { bytes } from "../coord.js";
import { keyList } from "./methods.js";
import { session } from "./session.js";

const MARKER = "~coord-", INDEX = "once/";
const JOB = /^(.*)\/once\/~coord-job$/s, QUEUE = /^(.*?)\/?~coord-queue$/s;
const QUEUE_KEY = /^((records\/)?[0-9a-f]{16}$|held\/|waiting\/|set-aside\/)/;
const LISTED_MAX = 50;

/** Here a name has one character for each byte, so that any key can be compared and joined. */
export function nameOf(key) {
  return Array.from(bytes(key), (byte) => String.fromCharCode(byte)).join("");
}

export function keyOf(name) {
  return Uint8Array.from(name, (character) => character.charCodeAt(0));
}

function unlessDenied(error) {
  if (error.code !== "PermissionDenied") throw error;
}

/** Resolves to what `read` gives for each name that the user may read. All ask at once, to share their round trips. */
export async function readEach(names, read) {
  const ask = (name) => read(name).catch(unlessDenied), found = [];
  for (const [place, { status, value }] of (await Promise.allSettled(names.map(ask))).entries()) {
    // A user's limit may let only some through in time. One after another, all get through.
    found.push(status === "fulfilled" ? value : await ask(names[place]));
  }
  return found.filter(Boolean);
}

/** Resolves to `{names, more}`: the first queues whose names begin with `search`. */
export function queues(search) {
  return declared(QUEUE, search);
}

/** Resolves to the same for jobs, with those that only the index of 0.4 names. */
export async function jobs(search) {
  const { names, more } = await declared(JOB, search);
  const index = await session.client.range(keyOf(INDEX + search), { prefix: true, keysOnly: true, limit: LISTED_MAX }).catch(unlessDenied);
  const indexed = (index?.pairs ?? []).map(({ key }) => nameOf(key).slice(INDEX.length));
  return { names: [...new Set([...names, ...indexed])].sort(), more: more || Boolean(index?.more) };
}

async function declared(marker, search) {
  const names = new Set();
  let start = new Uint8Array();
  do {
    const { entries, next } = await keyList(keyOf(search), start, 4 * LISTED_MAX, bytes(MARKER));
    for (const match of entries.map(({ name }) => marker.exec(nameOf(name)))) if (match) names.add(match[1]);
    start = next;
  } while (start.length && names.size <= LISTED_MAX);
  return { names: [...names].sort().slice(0, LISTED_MAX), more: names.size > LISTED_MAX };
}

/** Resolves to `{kind, name}` of the queue or job that a key belongs to, or to null. */
export async function ownerOf(key) {
  const text = nameOf(key);
  for (const { index } of text.matchAll(/\//g)) {
    const name = text.slice(0, index), rest = text.slice(index + 1);
    if (QUEUE_KEY.test(rest) && ((await exists(`${name}${MARKER}queue`)) || (await exists(`${name}/${MARKER}queue`)))) return { kind: "queue", name };
    if (rest.startsWith("once/") && ((await exists(`${name}/once/${MARKER}job`)) || ((await exists(INDEX + name)) && (await exists(`${name}/once/runs`))))) {
      return { kind: "job", name };
    }
  }
  return null;
}

async function exists(name) {
  return (await session.client.range(keyOf(name), { keysOnly: true }).catch(unlessDenied))?.pairs.length > 0;
}
