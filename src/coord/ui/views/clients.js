// The view of the busiest clients, and of the key prefixes that use the most space.

import { h } from "../page/dom.js";
import { compact, count, number, printable, size } from "../page/format.js";
import { icon } from "../page/icons.js";
import { live } from "../page/live.js";
import { connections, diskUsage, limitUse, overview } from "../page/methods.js";
import { NONE, allowed, card, command, loaded, meter, silentMembers, state, table, time } from "../page/parts.js";
import { escapeKey, linkToFolder, linkToKey, linkWith, unescapeKey } from "../page/route.js";
import { quotasCard } from "./quotas.js";

const KEY = 0, FOLDER = 1;
/**
 * Space usage is counted automatically only for stores up to this size. A larger one can take the node seconds, and an
 * operator who is investigating an overload should not add to it.
 */
const SMALL_STORE_BYTES = 8 * 1024 * 1024;
const perSecond = (amount, row) => (1000 * amount) / row.windowMs;
const COLUMNS = [
  ["name", "Client", (row) => h("strong", printable(row.name) || NONE)],
  ["user", "User", (row) => printable(row.user) || NONE],
  ["address", "Address", (row) => h("span.mono", printable(row.address))],
  ["protocol", "Protocol", (row) => printable(row.protocol)],
  ["node", "Node", (row) => printable(row.node)],
  ["requests", "Requests/s", (row) => compact(perSecond(row.requests, row)), "number"],
  ["bytes", "Bytes/s", (row) => size(perSecond(row.receivedBytes + row.sentBytes, row)), "number"],
  ["watches", "Watches", (row) => number(row.watches), "number"],
  ["leases", "Leases", (row) => number(row.leases), "number"],
  ["behind", "Behind", (row) => (row.behind ? count(row.behind, "revision") : NONE), "number"],
];

export function clientsView(route) {
  const sort = COLUMNS.some(([name]) => name === route.sort) ? route.sort : "requests", isReversed = Boolean(route.reverse);
  const prefix = unescapeKey(route.prefix);
  const clients = live("clients", () => connections(sort, isReversed), { everyMs: 2000, isCostly: true, inputs: sort + isReversed });
  const limits = live("limits", limitUse, { everyMs: 2000, isCostly: true });
  // Counting the space reads every version of every key, so it is repeated only when the user clicks the button.
  const space = live(`space ${route.prefix}`, (signal, isReload) => countSpace(prefix, signal, isReload), { isManual: true });
  const isCounting = space.data === undefined && !space.error;
  return [
    card("Clients", clients.data && count(clients.data.total, "connection"), loaded(clients, (found) => clientTable(found, sort, isReversed))),
    limits.data?.rows.length > 0 && card("User limits", null, loaded(limits, limitTable)),
    card("Space", breadcrumbs(route.prefix ?? ""),
      loaded(space, (found) => (found ? spaceTable(found) : state("folder", "Not counted yet", "The store is large, so counting can keep the node busy for seconds."))),
      h("p.note", h("button.small", { "aria-disabled": isCounting, onclick: () => isCounting || space.reload() }, space.data ? "Count again" : "Count"),
        space.data && [" Counted at ", time(space.timeMs), "."])),
    quotasCard(),
  ];
}

/**
 * Resolves to the space usage under `prefix`. For a large store it resolves to null instead, unless the user has
 * clicked the button or chosen a prefix.
 */
async function countSpace(prefix, signal, isReload) {
  const isLarge = ({ sizeBytes }) => sizeBytes > SMALL_STORE_BYTES;
  if (!isReload && !prefix.length && (await overview(false)).members.some(isLarge)) return null;
  return diskUsage(prefix, signal);
}

function clientTable({ rows, total, silent }, sort, isReversed) {
  const columns = COLUMNS.map(([name, title, cell, kind]) => ({ title, cell, class: kind, sort: {
    href: linkWith({ sort: name, reverse: name === sort && !isReversed ? "1" : "" }),
    direction: name === sort ? (Boolean(kind) === isReversed ? "ascending" : "descending") : null,
  } }));
  return [
    silentMembers(silent, "The clients"),
    rows.length
      ? h(".scrolling", table(columns, rows, (row) => `${row.node} ${row.address}`))
      : state("clients", `There is no client${allowed()}`),
    total > rows.length && h("p.note", `These are the first ${rows.length}. `, command("coord clients"), " lists more."),
  ];
}

function limitTable({ rows, silent }) {
  const amount = (row, value) => (row.name === "write_bytes" ? `${size(value)}/s` : number(value) + (row.name === "requests" ? "/s" : ""));
  const share = (row) => row.use / row.limit;
  return [
    silentMembers(silent, "The requests"),
    h(".scrolling", table([
      { title: "User", cell: (row) => h("strong", printable(row.user)) },
      { title: "Limit", cell: (row) => printable(row.name).replace("_", " ") },
      { title: "Use", class: "number", cell: (row) => amount(row, row.use) },
      { title: "Of", class: "number", cell: (row) => amount(row, row.limit) },
      { title: "Share", class: "number share", cell: (row) => [`${Math.round(100 * share(row))} %`, meter(Math.min(share(row), 1))] },
      { title: "Node", cell: (row) => (row.name === "leases" ? "all" : printable(row.node)) },
      { title: "Delayed", class: "number", cell: (row) => number(row.delayed) },
      { title: "Refused", class: "number", cell: (row) => number(row.refused) },
    ], rows.slice(0, 50), (row) => `${row.name} ${row.user}`)),
    rows.length > 50 && h("p.note", "These are the 50 limits that are closest to being reached. ", command("coord user limit"), " lists more."),
  ];
}

function breadcrumbs(escaped) {
  const parts = escaped.match(/[^/]*\/|[^/]+/g) ?? [];
  return h("nav.crumbs", { "aria-label": "Prefix" }, h("a", { href: linkWith({ prefix: "" }) }, "all keys"),
    parts.map((part, place) => [icon("chevron"),
      h("a.mono", { href: linkWith({ prefix: parts.slice(0, place + 1).join("") }) }, printable(unescapeKey(part)))]));
}

function spaceTable({ total, rows, leftOut }) {
  if (!rows.length) return state("folder", `There is nothing here${allowed()}`);
  const share = (row) => (row.bytes + row.historyBytes) / (total.bytes + total.historyBytes || 1);
  const name = (row) => h("a.mono.named",
    { href: row.kind === FOLDER ? linkWith({ prefix: escapeKey(row.name) }) : (row.kind === KEY ? linkToKey : linkToFolder)(row.name) },
    icon(row.kind === FOLDER ? "folder" : "key"), printable(row.name), row.kind > FOLDER && "…");
  return [
    table([
      { title: "Prefix", cell: name },
      { title: "Keys", class: "number", cell: (row) => number(row.keys) },
      { title: "Live data", class: "number", cell: (row) => size(row.bytes) },
      { title: "Old versions", class: "number", cell: (row) => number(row.oldVersions) },
      { title: "History", class: "number", cell: (row) => size(row.historyBytes) },
      { title: "Share", class: "number share", cell: (row) => [`${Math.round(100 * share(row))} %`, meter(share(row))] },
    ], rows, (row) => `${row.kind} ${escapeKey(row.name)}`),
    h("p.note", `In total ${count(total.keys, "key")}: ${size(total.bytes)} of live data, ${size(total.historyBytes)} of history.`,
      leftOut > 0 && ` Not shown: ${count(leftOut, "smaller row")}.`),
  ];
}
