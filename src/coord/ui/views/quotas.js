// The use of each quota beside its limits, the fullest first.

import { h } from "../page/dom.js";
import { count, number, printable, size } from "../page/format.js";
import { live } from "../page/live.js";
import { quotas } from "../page/methods.js";
import { card, command, loaded, meter, table } from "../page/parts.js";
import { escapeKey, linkWith } from "../page/route.js";

const ROWS_MAX = 50;
const share = (row) => Math.max(row.bytesMax && row.bytes / row.bytesMax, row.keysMax && row.keys / row.keysMax);
const useOf = (used, limit, shown) => (limit ? `${shown(used)} of ${shown(limit)}` : shown(used));

/** Returns the card with the quotas, or false if the cluster has none, as most do. */
export function quotasCard() {
  const source = live("quotas", quotas, { everyMs: 2000, isCostly: true });
  return source.data?.length > 0 && card("Quotas", count(source.data.length, "quota"), loaded(source, quotaTable));
}

function quotaTable(rows) {
  return [
    h(".scrolling", table([
      { title: "Prefix", cell: (row) => h("a.mono", { href: linkWith({ prefix: escapeKey(row.prefix) }) }, printable(row.prefix)) },
      { title: "Bytes", class: "number", cell: (row) => useOf(row.bytes, row.bytesMax, size) },
      { title: "Keys", class: "number", cell: (row) => useOf(row.keys, row.keysMax, number) },
      { title: "Used", class: "number share",
        cell: (row) => (row.isCounting ? "counting" : [`${Math.floor(100 * share(row))} %`, meter(Math.min(share(row), 1))]) },
    ], [...rows].sort((one, other) => share(other) - share(one)).slice(0, ROWS_MAX), (row) => escapeKey(row.prefix))),
    rows.length > ROWS_MAX && h("p.note", `These are the ${ROWS_MAX} quotas that are closest to their limit. `, command("coord quota list"), " lists all."),
  ];
}
