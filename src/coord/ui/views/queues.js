// The card with the item counts of each queue. protocol/queues/layout.py defines the keys of a queue, and
// queue_counts.py counts them in the same way.

import { keyOf, nameOf, queues, readEach } from "../page/catalog.js";
import { h } from "../page/dom.js";
import { hex, number, printable, seconds } from "../page/format.js";
import { live } from "../page/live.js";
import { BY_NAME, OLDEST_FIRST, firstKeys, history } from "../page/methods.js";
import { NONE, allowed, badge, card, loaded, state, table } from "../page/parts.js";
import { linkToFolder } from "../page/route.js";

const TICKS_PER_MS = 65.536, DELAY_MS_MAX = 30 * 86_400_000;
const FIRST_KEYS = 100, CLOCK_AHEAD_MS = 86_400_000, READS_MAX = 64, INTERVALS_MAX = 32;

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
  const runEnd = `${hex((nowMs + CLOCK_AHEAD_MS) * 1000, 13)}c0d`;
  let intervals = [["0", runEnd], [runEnd, "ffff"]];
  for (let reads = 1; ; reads++) {
    const pages = await firstKeys([...intervals.map((one) => read(...one)), ...intervals.map((one) => read(...one, FIRST_KEYS, BY_NAME))]);
    const oldest = pages.splice(0, intervals.length);
    const seen = pages.map(withIds).map((first, place) => (first.every(isItem) ? [...first, ...withIds(oldest[place])] : first));
    intervals = intervals.flatMap((one, place) => aroundForeignKeys(...one, seen[place]));
    if (seen.flat().every(isItem) || intervals.length > INTERVALS_MAX || reads === READS_MAX) {
      return { count: oldest.reduce((sum, { count }) => sum + count, 0), pairs: oldest.flatMap(withIds).filter(isItem) };
    }
  }
}

/** The key of a lock's contender can look like an item, but it has a lease. */
function isItem({ id, lease }) {
  return !lease && /^[0-9a-f]{16}$/.test(id);
}

/** Splits a range of ids at those of the `seen` keys that are not items, and returns the parts that may hold items. */
function aroundForeignKeys(start, end, seen) {
  const parts = [];
  let hasItems = false;
  for (const kv of seen) {
    if (isItem(kv)) {
      hasItems = true;
    } else if (kv.id >= start) {
      const foreign = /^([0-9a-f]{0,15}[^0-9a-f]|.{17})/s.exec(kv.id)?.[0];
      if (hasItems) parts.push([start, foreign ?? kv.id]);
      [start, hasItems] = [foreign ? prefixEnd(foreign) : `${kv.id}\0`, false];
    }
  }
  return [...parts, [start, end]].filter(([low, high]) => low < high);
}

function prefixEnd(prefix) {
  return prefix.replace(/([^\xff])\xff*$/, (_, last) => String.fromCharCode(last.charCodeAt(0) + 1));
}

function delayedId(timeMs) {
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
    { title: "Name", cell: ({ name }) => h("a.mono", { href: linkToFolder(keyOf(`${name}/`)), title: "Show its keys" }, printable(keyOf(name))) },
    counted("Waiting", "waiting"),
    counted("Delayed", "delayed"),
    counted("Running", "running"),
    { title: "Set aside", class: "number", cell: ({ setAside }) => (setAside ? badge(number(setAside), "warn") : "0") },
    { title: "Oldest", class: "number", cell: ({ oldestMs }) => (oldestMs === null ? NONE : seconds(oldestMs / 1000)) },
  ], rows, (row) => row.name);
}
