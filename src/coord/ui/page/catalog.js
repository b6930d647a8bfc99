// Finds the queues and jobs that the user may see, by their marker keys. client/work_keys/catalog.py defines those keys.

import { bytes } from "../coord.js";
import { deletes, keyList } from "./methods.js";
import { session } from "./session.js";

const BEFORE_TIMED_IDS = "60a24181e4000c0d"; // as in client/work_keys/old_ids.py
const MARKER = "~coord-", INDEX = "once/";
const JOB = /^(.*)\/once\/~coord-job$/s, QUEUE = /^(.*?)\/?~coord-queue$/s;
const QUEUE_KEY = /^((records\/)?[0-9a-f]{16}$|held\/|waiting\/|set-aside\/)/;
const NO_OLD_IDS = "no-old-ids";
const LISTED_MAX = 50;

/**
 * Converts a key to a string with one character per byte, so that even binary keys can be compared and concatenated.
 */
export function nameOf(key) {
  return Array.from(bytes(key), (byte) => String.fromCharCode(byte)).join("");
}

export function keyOf(name) {
  return Uint8Array.from(name, (character) => character.charCodeAt(0));
}

export function unlessDenied(error) {
  if (error.code !== "PermissionDenied") throw error;
}

/**
 * Calls `read` for all names concurrently, and resolves to the results. Names that the user may not read are left out.
 */
export async function readEach(names, read) {
  const ask = (name) => read(name).catch(unlessDenied), found = [];
  for (const [place, { status, value }] of (await Promise.allSettled(names.map(ask))).entries()) {
    // Retry failed reads one at a time: the user's rate limit may have made some of the concurrent reads time out.
    found.push(status === "fulfilled" ? value : await ask(names[place]));
  }
  return found.filter(Boolean);
}

/** Resolves to `{names, more}`: the first queues whose names begin with `search`. */
export function queues(search) {
  return declared(QUEUE, search);
}

/**
 * Resolves to `{names, more}`: the first jobs whose names begin with `search`. This includes jobs without a marker key,
 * which are listed only in the index that release 0.4 wrote.
 */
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
    const notes = QUEUE_KEY.test(rest) ? await notesOf(name) : [];
    const isNoted = isOldId(rest) && notes.includes(NO_OLD_IDS);
    if (notes.length && (!isNoted || (await wasPutBack(name, rest)))) return { kind: "queue", name };
    if (rest.startsWith("once/") && (await isJob(name))) return { kind: "job", name };
  }
  // A marker, or an entry in the index of jobs, belongs to what it declares.
  const queue = QUEUE.exec(text)?.[1], job = text.startsWith(INDEX) && text.slice(INDEX.length);
  if (queue !== undefined && (await exists(text))) return { kind: "queue", name: queue };
  return job && (await exists(text)) && (await isJob(job)) ? { kind: "job", name: job } : null;
}

/** Releases up to 0.4 chose random ids, which a program's own keys can look like. See protocol/queues/layout.py. */
function isOldId(id) {
  return /^(?!ffff)[0-9a-f]{16}(?<!c0d)$/.test(id);
}

/** Resolves to a function that tells whether one of these keys directly below a queue's name has an item's id. */
export async function idRule(name, kvs) {
  const ids = kvs.map(({ id }) => id).filter(isOldId).sort();
  if (!ids.length || (await takesOldIds(name))) return () => true;
  // One range across the ids of today's items would read the history of all that were ever set aside.
  const sides = [ids.filter((id) => id < BEFORE_TIMED_IDS), ids.filter((id) => id >= BEFORE_TIMED_IDS)];
  const left = (await Promise.all(sides.map((side) => (side.length ? leftSetAside(name, side[0], side.at(-1)) : [])))).flat();
  return ({ id, createRevision }) => !isOldId(id) || left.some((one) => one.id === id && one.revision === createRevision);
}

/** Resolves to whether release 2.0 has put an item back under this old id, even if the item has gone since. */
async function wasPutBack(name, id) {
  for (const { revision } of await leftSetAside(name, id, id)) {
    const then = await session.client.get(keyOf(`${name}/${id}`), { revision }).catch(unlessDenied);
    if (then?.createRevision === revision) return true;
  }
  return false;
}

async function leftSetAside(name, firstId, lastId) {
  const aside = `${name}/set-aside/`;
  const found = await deletes(keyOf(aside + firstId), keyOf(`${aside}${lastId}\0`)).catch(unlessDenied);
  return (found ?? []).map(({ key, revision }) => ({ id: nameOf(key).slice(aside.length), revision }));
}

/** Resolves to whether all keys with old ids directly below a queue's name are its items. */
async function takesOldIds(name) {
  const notes = await notesOf(name);
  return name.endsWith("/set-aside") || (notes.length > 0 && !notes.includes(NO_OLD_IDS));
}

/** Resolves to the values of a queue's markers: the one below its prefix, and the one beside it. */
async function notesOf(name) {
  const keys = [`${name}/${MARKER}queue`, ...(name.endsWith("/") ? [] : [`${name}${MARKER}queue`])];
  const found = await Promise.all(keys.map((key) => session.client.get(keyOf(key)).catch(unlessDenied)));
  return found.filter(Boolean).map(({ value }) => nameOf(value.slice(0, NO_OLD_IDS.length + 1)));
}

async function isJob(name) {
  return (await exists(`${name}/once/${MARKER}job`)) || ((await exists(INDEX + name)) && (await exists(`${name}/once/runs`)));
}

async function exists(name) {
  return (await session.client.range(keyOf(name), { keysOnly: true }).catch(unlessDenied))?.pairs.length > 0;
}
