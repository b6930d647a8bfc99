// The key browser: a tree of keys, or search results, next to the selected key. Only expanded folders are loaded.

import { nameOf } from "../page/catalog.js";
import { h } from "../page/dom.js";
import { compact, lenient, parseName, printable } from "../page/format.js";
import { icon } from "../page/icons.js";
import { live, redraw } from "../page/live.js";
import { keyList } from "../page/methods.js";
import { allowed, command, loaded, searchField, state } from "../page/parts.js";
import { escapeKey, linkWith, replaceRoute, unescapeKey } from "../page/route.js";
import { currentUser, session } from "../page/session.js";
import { create } from "./change.js";
import { keyPanel } from "./key.js";

const PAGE = 100;
const NOTHING = new Uint8Array();
const open = new Set();
/**
 * For each list that the user has paged forward, the start keys of the pages visited, so that "Previous" can go back.
 */
const starts = new Map();
/** For each folder above a revealed key, the entry that leads to the key. The folder's list turns to that entry once. */
const wanted = new Map();
let revealed, viewer;

export function keysView(route) {
  if (viewer !== currentUser()) {
    [viewer, revealed] = [currentUser(), null];
    for (const ofPreviousUser of [open, starts]) ofPreviousUser.clear();
  }
  reveal(route.key ?? route.open ?? "");
  const search = lenient(unescapeKey(route.search));
  return [
    h(".split", { class: route.key && "has-key" },
      h("section.card.browser", { "aria-label": "Keys" },
        h("header", searchField("Search keys", search, (text) => replaceRoute({ search: escapeKey(text) })),
          !session.isReadOnly && h("button", { onclick: create }, icon("plus"), "New")),
        h(".tree", { onkeydown }, level("", search, route.key))),
      h("section.card.chosen", { key: route.key ?? "", "aria-label": "Key" },
        route.key ? keyPanel(route) : state("key", "Choose a key", "Its value and its history appear here."))),
  ];
}

/**
 * Expands the folders above a key. This happens only when the key changes, so that the user can collapse them again.
 */
function reveal(escaped) {
  if (escaped === revealed) return;
  revealed = escaped;
  wanted.clear();
  let folder = "";
  for (const part of escaped.match(/[^/]*\/|[^/]+/g) ?? []) {
    wanted.set(folder, unescapeKey(folder + part));
    folder += part;
    if (part.endsWith("/")) open.add(folder);
  }
}

/** Returns whether `name` belongs on the page that begins at `start`. `next` is empty for the last page. */
function isOnPage(name, start, next) {
  return nameOf(start) <= nameOf(name) && (!next.length || nameOf(name) < nameOf(next));
}

function level(folder, search, chosen) {
  const name = `list ${folder} ${search}`, prefix = unescapeKey(folder), pages = starts.get(name) ?? [];
  const start = pages.at(-1) ?? NOTHING;
  // A search may scan all keys, so its results are not refreshed periodically.
  const source = live(name, (signal) => page(prefix, start, parseName(search), signal),
    { everyMs: search ? null : 3000, isCostly: true, inputs: escapeKey(start) });
  const turn = (label, to) => h("li", { key: label }, h("button.row.turn", { onclick: () => redraw(starts.set(name, to)) }, label));
  return loaded(source, ({ entries, first, next }) => {
    const entry = wanted.get(folder);
    if (!search && wanted.delete(folder) && !isOnPage(entry, first, next)) redraw(starts.set(name, [entry]));
    if (!entries.length && !pages.length && !folder) {
      return search ? state("search", "No key has this in its name") : state("folder", `There is no key${allowed()}`, command("coord put greeting hello"));
    }
    return h("ul",
      pages.length > 0 && turn(`${pages.length > 1 ? "Previous" : "First"} ${PAGE}`, pages.slice(0, -1)),
      entries.map((one) => item(one, prefix.length, chosen)),
      next.length > 0 && turn(`Next ${PAGE}`, [...pages, next]));
  });
}

/**
 * Loads one page of entries. The node scans only a limited number of keys per request, so a search may take several
 * requests.
 */
async function page(prefix, start, search, signal) {
  if (search.length) await new Promise((resolve) => setTimeout(resolve, 200));
  const found = { entries: [], first: start, next: start };
  while (!signal.aborted) {
    const { entries, next } = await keyList(prefix, found.next, PAGE - found.entries.length, search);
    found.entries.push(...entries);
    found.next = next;
    if (!next.length || found.entries.length >= PAGE) break;
  }
  return found;
}

function item({ name, isFolder, keys, lease }, skipped, chosen) {
  const escaped = escapeKey(name), label = h("span.name", printable(name.subarray(skipped)) || "(the folder's own key)");
  if (!isFolder) {
    return h("li", { key: escaped },
      h("a.row", { href: linkWith({ key: escaped, from: "", to: "", until: "", as: "" }), "aria-current": escaped === chosen ? "true" : null, title: printable(name) },
        icon(lease ? "clock" : "key"), label));
  }
  const isOpen = open.has(escaped);
  return h("li", { key: `folder ${escaped}` },
    h("button.row", { "aria-expanded": isOpen, onclick: () => redraw(isOpen ? open.delete(escaped) : open.add(escaped)) },
      icon("chevron"), label, h("span.faint", compact(keys))),
    isOpen && level(escaped, "", chosen));
}

function onkeydown(event) {
  const rows = [...event.currentTarget.querySelectorAll(".row")], row = event.target, place = rows.indexOf(row);
  const isOpen = row.getAttribute("aria-expanded");
  const action = {
    ArrowDown: () => rows[place + 1]?.focus(),
    ArrowUp: () => rows[place - 1]?.focus(),
    ArrowRight: () => isOpen === "false" && row.click(),
    ArrowLeft: () => (isOpen === "true" ? row.click() : row.closest("ul")?.closest("li")?.firstChild.focus()),
  }[event.key];
  if (!action || event.altKey) return;
  event.preventDefault();
  action();
}
