// Who holds each lock and who waits, and the instances of each service.

import { nameOf } from "../page/catalog.js";
import { h } from "../page/dom.js";
import { count, hex, lenient, parseName, printable, seconds } from "../page/format.js";
import { live } from "../page/live.js";
import { locks, services } from "../page/methods.js";
import { NONE, allowed, badge, card, command, loaded, meter, searchField, state, table, time } from "../page/parts.js";
import { escapeKey, linkToKey, replaceRoute, unescapeKey } from "../page/route.js";
import { itemsCard } from "./items.js";
import { queuesCard } from "./queues.js";
import { runsCard } from "./runs.js";

const CUT = "There are more. Type the beginning of a name to find them.";

export function locksView(route) {
  const typed = lenient(unescapeKey(route.prefix)), prefix = parseName(typed), inputs = route.prefix;
  const held = live("locks", () => locks(prefix), { everyMs: 1000, isCostly: true, inputs });
  const served = live("services", () => services(prefix), { everyMs: 2000, isCostly: true, inputs });
  const none = (kind) => (inputs ? `No ${kind}${allowed()} begins with “${printable(prefix)}”` : `There is no ${kind}${allowed()}`);
  return [
    searchField("Names that begin with", typed, (text) => replaceRoute({ prefix: escapeKey(text) })),
    card("Locks", "with semaphores and elections", loaded(held, (found) => (found.locks.length
      ? [lockTable(found), found.more && h("p.note", CUT)]
      : state("lock", none("lock"), command("coord lock report -- sleep 60"))))),
    card("Services", "and their instances", loaded(served, (found) => (found.services.length
      ? [serviceTable(found.services), found.more && h("p.note", CUT)]
      : state("service", none("service"), command("coord register api 10.0.0.5:80"))))),
    queuesCard(nameOf(prefix)),
    route.queue && itemsCard(route),
    runsCard(nameOf(prefix)),
  ];
}

function lockTable({ locks: all, nowMs }) {
  const rows = all.flatMap((lock) => [
    ...lock.holders.map((one) => ({ ...one, lock, place: 0 })),
    ...lock.waiters.map((one, place) => ({ ...one, lock, place: place + 1 })),
  ].map((row, place) => ({ ...row, isFirst: place === 0 })));
  const role = ({ place, mode }) => (place ? badge(`waits #${place} ${mode}`, "", "clock") : badge(`holds ${mode}`, "good", "lock"));
  return h(".grouped", table([
    { title: "Name", cell: (row) => row.isFirst && [h("strong.mono", printable(row.lock.name)), h(".detail", describe(row.lock))] },
    { title: "State", cell: (row) => (row.mayHold ? badge("unknown", "warn") : role(row)) },
    { title: "Client", cell: (row) => [client(row.lease), row.value.length > 0 && h(".detail.mono", printable(row.value))] },
    { title: "Since", class: "number", cell: ({ sinceMs }) => (sinceMs ? time(sinceMs, `${seconds((nowMs - sinceMs) / 1000)} ago`) : NONE) },
    { title: "Fence", class: "number", cell: (row) => h("a", { href: linkToKey(row.key), title: "Show its key" }, row.fence) },
    { title: "TTL left", class: "number", cell: (row) => ttl(row.lease) },
  ], rows, (row) => `${escapeKey(row.lock.name)} ${escapeKey(row.key)}`));
}

function describe({ kind, permits, holderCount, waiterCount, waiters: [first] }) {
  if (!holderCount) return `${kind}: an etcd client would wait for ${printable(first.behind) || "an older key"}${first.mayHold ? ", but a coord client would not" : ""}`;
  const what = kind === "semaphore" ? `semaphore, ${holderCount} of ${permits} taken` : kind === "read_write" ? "read-write lock" : kind;
  return waiterCount ? `${what}, ${count(waiterCount, "waiter")}` : what;
}

function serviceTable(all) {
  const rows = all.flatMap((service) => service.instances.map((one, place) => ({ ...one, service, isFirst: place === 0 })));
  return h(".grouped", table([
    { title: "Name", cell: ({ isFirst, service }) => isFirst && [h("strong.mono", printable(service.name)), h(".detail", count(service.total, "instance"))] },
    { title: "Address", cell: (row) => h("span.mono", printable(row.address)) },
    { title: "Metadata", cell: ({ metadata }) => (metadata === "{}" ? NONE : h("span.mono.muted", printable(metadata) || "too large to list")) },
    { title: "Client", cell: (row) => client(row.lease) },
    { title: "TTL left", class: "number", cell: (row) => ttl(row.lease) },
  ], rows, (row) => `${escapeKey(row.service.name)} ${row.lease.id}`));
}

function client({ id, holder }) {
  const where = [holder?.user, holder?.address].filter(Boolean).join(" at ");
  return [h("span", printable(holder?.name || `lease ${hex(id)}`)), " ", h("span.faint", printable(where))];
}

function ttl({ ttlS, grantedS }) {
  return [seconds(ttlS), meter(ttlS / grantedS, ttlS < grantedS / 3 ? "warn" : "")];
}
