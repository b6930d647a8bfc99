// The card that lists the items of one queue. client/recipes/queue/listing.py and inspect.py read them in the same way.

import { idRule, keyOf, nameOf, readEach, unlessDenied } from "../page/catalog.js";
import { h } from "../page/dom.js";
import { hex, lenient, number, printable, size } from "../page/format.js";
import { live } from "../page/live.js";
import { BY_NAME, firstKeys, keyList } from "../page/methods.js";
import { NONE, badge, card, choices, loaded, state, table } from "../page/parts.js";
import { escapeKey, linkToKey, linkWith, unescapeKey } from "../page/route.js";
import { checked, session } from "../page/session.js";
import { afterOwnKeys, delayedId, gapFor, hasItemShape } from "./queues.js";

const HELD = "held/item-", SET_ASIDE = "set-aside/";
/** The places of a queue's items, in the order of the list: the folder, the range of ids, and the folder of the records. */
const QUEUED = [[HELD, "0", "g", "held/record-"], ["", "0", "ffff", null], ["", "ffff", "ffffg", "records/"]];
const FAILED = [[SET_ASIDE, "0", "g", `${SET_ASIDE}records/`]];
const PAGE_ITEMS = 20, KEYS_PER_READ = 100, READS_MAX = 32, PREVIEW_BYTES = 80, ERROR_CHARACTERS = 300;
/** A node sends only whole values, and one can have megabytes. */
const VALUE_BYTES_MAX = 65_536;
const TONES = { running: "info", "set aside": "warn" };

/** Shows one page of the queue `route.queue`, which begins at `route.from`. `route.aside` selects the set-aside items. */
export function itemsCard({ queue, aside, from }) {
  const [name, start] = [queue, from].map((one) => nameOf(unescapeKey(one)));
  const source = live(`items ${queue} ${aside} ${from}`, () => load(name, aside ? FAILED : QUEUED, start), { isCostly: true });
  const lists = choices("Which items", [
    ["Queued", linkWith({ aside: "", from: "" }), !aside], ["Set aside", linkWith({ aside: "1", from: "" }), Boolean(aside)],
  ]);
  const reveal = (note) => note.scrollIntoView({ block: "center" });
  return card("Items", lists, h("p.note", { key: queue, mounted: reveal }, "of ", h("span.mono", printable(keyOf(name)))),
    loaded(source, ({ rows, next }) => [
      rows.length ? itemTable(rows) : state("folder", next ? "This page has only keys that are no items" : "No item was found"),
      (from || next) && h("p.note", from && h("a", { href: linkWith({ from: "" }) }, "First page"), from && next && " · ",
        next && h("a", { href: linkWith({ from: escapeKey(keyOf(next)) }) }, "Next page")),
    ]));
}

async function load(name, places, from) {
  const { pairs, revision } = await checked(session.client.range(keyOf(`${name}/held/owner-`), { prefix: true, keysOnly: true }));
  const queue = { name, revision, fences: new Set(pairs.filter((kv) => kv.lease).map((kv) => kv.createRevision)) };
  const { items, next } = await findItems(queue, places, from);
  return { rows: await readEach(items, (item) => describe(queue, item)), next };
}

/** Resolves to the keys of one page of items, and to where the next page begins. Both ends lack the queue's prefix. */
async function findItems({ name, revision }, places, from) {
  const items = [];
  const first = places.findIndex(([folder, low, high]) => folder + low <= from && from < folder + high);
  let reads = 0;
  for (const [place, [folder, low, high, records]] of places.entries()) {
    if (place < first) continue;
    const prefix = `${name}/${folder}`;
    for (let start = place === first ? from.slice(folder.length) : low; start < high; ) {
      if (reads++ === READS_MAX) return { items, next: folder + start };
      const [{ pairs, count }] = await firstKeys([[keyOf(prefix + start), keyOf(prefix + high), KEYS_PER_READ, BY_NAME]], revision);
      const seen = pairs.map((kv) => ({ ...kv, id: nameOf(kv.key).slice(prefix.length), folder, records }));
      const hasId = await idRule(name, folder ? [] : seen), isItem = (kv) => hasItemShape(kv) && hasId(kv);
      items.push(...seen.filter(isItem));
      if (items.length > PAGE_ITEMS) return { items: items.slice(0, PAGE_ITEMS), next: folder + items[PAGE_ITEMS].id };
      start = count > seen.length ? (afterOwnKeys(seen, isItem, high) ?? gapFor(seen.at(-1).id)[1]) : high;
    }
  }
  return { items, next: "" };
}

async function describe({ name, revision, fences }, { key, id, folder, records, modRevision, version }) {
  // A role that was made for 2.0 may not cover the keys of names.
  const read = async (end) => (await checked(session.client.get(keyOf(`${name}/${end}`), { revision })).catch(unlessDenied))?.value ?? keyOf("");
  const record = parseRecord(records ? await read(records + id) : keyOf(""), id);
  const firstId = folder === SET_ASIDE ? id : record.first_id;
  let given = (await read(`held/to-show-${[...firstId].reverse().join("")}`)).slice(id.length);
  // A later item may have got the name of one that is set aside.
  if (given.length && folder === SET_ASIDE && nameOf(await read(`held/to-find-${quoted(given)}`)) !== id) given = keyOf("");
  const row = { key, id: printable(given) || firstId, attempts: record.attempts, error: "", status: "waiting" };
  if (folder === SET_ASIDE) {
    Object.assign(row, { status: "set aside", error: record.error.slice(0, ERROR_CHARACTERS) });
  } else if (folder === HELD) {
    row.attempts += Math.max(version - record.version, 0);
    if (fences.has(modRevision)) row.status = "running";
  } else if (record.delay_s && id > delayedId(Date.now())) {
    row.status = "delayed";
  }
  // The size is the present one, so an item that has moved meanwhile gets no preview.
  const [listed] = (await keyList(key, keyOf(""), 1, keyOf(""))).entries;
  if (listed?.modRevision !== modRevision) return { ...row, preview: NONE };
  const bytes = listed.bytes - key.length;
  return { ...row, preview: bytes > VALUE_BYTES_MAX ? h("span.faint", size(bytes)) : previewOf(await read(folder + id)) };
}

function previewOf(value) {
  return h("span.mono", printable(value.slice(0, PREVIEW_BYTES)), value.length > PREVIEW_BYTES && "…");
}

/** Escapes a name as `key_to_find` does in protocol/queues/layout.py. */
function quoted(name) {
  return nameOf(name).replace(/[^\w.-]/g, (character) => `%${hex(character.charCodeAt(0), 2).toUpperCase()}`);
}

/** Anybody with write access can set a record. One that is missing or damaged counts as that of a new item. */
function parseRecord(value, id) {
  const fresh = { first_id: id, attempts: 0, error: "", version: 0, delay_s: 0 };
  try {
    const record = JSON.parse(lenient(value));
    return Object.keys(fresh).every((name) => typeof record[name] === typeof fresh[name]) && hasItemShape({ id: record.first_id }) ? record : fresh;
  } catch {
    return fresh;
  }
}

function itemTable(rows) {
  return table([
    { title: "Id", cell: ({ key, id }) => h("a.mono", { href: linkToKey(key), title: "Show its key" }, id) },
    { title: "State", cell: ({ status, error }) => [badge(status, TONES[status]), error !== "" && h(".detail", printable(error))] },
    { title: "Attempts", class: "number", cell: ({ attempts }) => number(attempts) },
    { title: "Value", cell: ({ preview }) => preview },
  ], rows, (row) => escapeKey(row.key));
}
