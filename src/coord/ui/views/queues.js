// The card with the item counts of each queue. protocol/queues/layout.py defines the keys of a queue, and
// queue_counts.py counts them in the same way.

import { idRule, keyOf, nameOf, queues, readEach } from "../page/catalog.js";
import { h } from "../page/dom.js";
import { hex, number, printable, seconds } from "../page/format.js";
import { live } from "../page/live.js";
import { BY_NAME, OLDEST_FIRST, firstKeys, history } from "../page/methods.js";
import { NONE, allowed, badge, card, loaded, state, table } from "../page/parts.js";
import { escapeKey, linkWith } from "../page/route.js";

const TICKS_PER_MS = 65.536, DELAY_MS_MAX = 30 * 86_400_000;
const FIRST_KEYS = 100, CLOCK_AHEAD_MS = 86_400_000, READS_MAX = 64, INTERVALS_MAX = 32;
/** The id for the start of 2026, before which no release put the time into ids. */
const RUN_START = timedId(Date.UTC(2026, 0));

/** Shows the queues whose names begin with `search`. */
export function queuesCard(search) {
  const source = live("queues", () => load(search), { everyMs: 3000, isCostly: true, inputs: search });
  return card("Queues", "and their items", loaded(source, ({ rows, more }) => [
    rows.length ? queueTable(rows) : state("folder", `No queue${allowed()} was found`),
    more && h("p.note", "There are more queues. Type the beginning of a name to find them."),
  ]));
}

async function load(search) {
  const { names, more } = await queues(search);
  return { rows: await readEach(names, countsOf), more };
}

async function countsOf(name) {
  const nowMs = Date.now(), due = delayedId(nowMs);
  const read = (start, end, limit = 1, order = OLDEST_FIRST) => [keyOf(`${name}/${start}`), keyOf(`${name}/${end}`), limit, order];
  const fresh = await waitingOf(name, read, nowMs);
  const [retries, later, aside, held, owners] = await firstKeys([
    read("ffff", due), read(due, delayedId(nowMs + DELAY_MS_MAX + 1000)), read("set-aside/0", "set-aside/g"),
    read("held/item-", "held/item.", 0), read("held/owner-", "held/owner.", 0),
  ]);
  const fences = new Set(owners.pairs.filter((kv) => kv.lease).map((kv) => kv.createRevision));
  const returned = held.pairs.filter((kv) => !fences.has(kv.modRevision));
  const timesMs = [
    ...retries.pairs.map((kv) => Number.parseInt(nameOf(kv.key).slice(-12), 16) / TICKS_PER_MS),
    ...(await Promise.all([...fresh.pairs, ...returned.slice(0, 1)].map(writtenMs))),
  ].filter(Boolean);
  return { name, waiting: fresh.count + retries.count + returned.length, delayed: later.count, running: held.count - returned.length,
    setAside: aside.count, oldestMs: timesMs.length ? nowMs - Math.min(...timesMs) : null };
}

/**
 * Resolves to the count and the oldest of a queue's waiting items. The keys of a nested queue, such as "mail/bulk", lie
 * within the key range of "mail", so the range is split to skip such keys. The items form one run that ends near the id
 * for `nowMs`, so other keys come first in the range that has this run, or in the range above it.
 */
async function waitingOf(name, read, nowMs) {
  const withIds = ({ pairs }) => pairs.map((kv) => ({ ...kv, id: nameOf(kv.key).slice(name.length + 1) }));
  const runEnd = timedId(nowMs + CLOCK_AHEAD_MS);
  let intervals = [["0", runEnd], [runEnd, "ffff"]];
  for (let reads = 1; ; reads++) {
    const pages = await firstKeys([...intervals.map((one) => read(...one)), ...intervals.map((one) => read(...one, FIRST_KEYS, BY_NAME))]);
    const oldest = pages.splice(0, intervals.length);
    const hasId = await idRule(name, [...pages, ...oldest].flatMap(withIds));
    const isItem = (kv) => hasItemShape(kv) && hasId(kv);
    const seen = pages.map(withIds).map((first, place) => (first.every(isItem) ? [...first, ...withIds(oldest[place])] : first));
    intervals = intervals.flatMap(([start, end], place) => {
      const after = pages[place].count > FIRST_KEYS && afterOwnKeys(seen[place], isItem, end);
      return after ? [[after, end]].filter(() => after < end) : aroundForeignKeys(start, end, seen[place], isItem);
    });
    if (seen.flat().every(isItem) || intervals.length > INTERVALS_MAX || reads === READS_MAX) {
      return { count: oldest.reduce((sum, { count }) => sum + count, 0), pairs: oldest.flatMap(withIds).filter(isItem) };
    }
  }
}

/** The key of a lock's contender can look like an item, but it has a lease. */
export function hasItemShape({ id, lease }) {
  return !lease && /^[0-9a-f]{16}$/.test(id);
}

/**
 * A program may have any number of its own keys with old ids. If all `seen` keys are such, returns the next id at which
 * items can be, and otherwise null.
 */
export function afterOwnKeys(seen, isItem, end) {
  if (!seen.every((kv) => hasItemShape(kv) && !isItem(kv))) return null;
  const after = `${seen.at(-1).id}\0`;
  if (after < RUN_START) return RUN_START;
  return after > timedId(Date.now() + CLOCK_AHEAD_MS) ? end : after;
}

/** Returns the range of ids to leave out in order to skip a key, with all that begin in the same foreign way. */
export function gapFor(id) {
  const foreign = /^([0-9a-f]{0,15}[^0-9a-f]|.{17})/s.exec(id)?.[0];
  return foreign ? [foreign, prefixEnd(foreign)] : [id, `${id}\0`];
}

/** Splits a range of ids at those of the `seen` keys that are not items, and returns the parts that may hold items. */
function aroundForeignKeys(start, end, seen, isItem) {
  const parts = [];
  let hasItems = false;
  for (const kv of seen) {
    if (isItem(kv)) {
      hasItems = true;
    } else if (kv.id >= start) {
      const [gapStart, gapEnd] = gapFor(kv.id);
      if (hasItems) parts.push([start, gapStart]);
      [start, hasItems] = [gapEnd, false];
    }
  }
  return [...parts, [start, end]].filter(([low, high]) => low < high);
}

function prefixEnd(prefix) {
  return prefix.replace(/([^\xff])\xff*$/, (_, last) => String.fromCharCode(last.charCodeAt(0) + 1));
}

function timedId(timeMs) {
  return `${hex(timeMs * 1000, 13)}c0d`;
}

export function delayedId(timeMs) {
  return `ffff${Math.floor(timeMs * TICKS_PER_MS).toString(16).padStart(12, "0")}`;
}

/**
 * Resolves to the time at which an item was written. The cluster knows that time until the revision is compacted. After
 * that, the producer's timestamp in the item's id is used.
 */
async function writtenMs({ key, modRevision }) {
  const { versions } = await history(key, modRevision, 1).catch(() => ({ versions: [] }));
  return versions[0]?.timeMs || Number.parseInt(/([0-9a-f]{13})c0d$/.exec(nameOf(key))?.[1], 16) / 1000;
}

function queueTable(rows) {
  const counted = (title, field) => ({ title, class: "number", cell: (row) => number(row[field]) });
  return table([
    { title: "Name", cell: ({ name }) => h("a.mono", { href: linkWith({ queue: escapeKey(keyOf(name)), aside: "", from: "" }), title: "Show its items" }, printable(keyOf(name))) },
    counted("Waiting", "waiting"),
    counted("Delayed", "delayed"),
    counted("Running", "running"),
    { title: "Set aside", class: "number", cell: ({ setAside }) => (setAside ? badge(number(setAside), "warn") : "0") },
    { title: "Oldest", class: "number", cell: ({ oldestMs }) => (oldestMs === null ? NONE : seconds(oldestMs / 1000)) },
  ], rows, (row) => row.name);
}
