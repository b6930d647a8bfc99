// One key: its value, live, and its history with a diff between any two versions.

import { h } from "../page/dom.js";
import { count, hex, printable, size } from "../page/format.js";
import { live, redraw } from "../page/live.js";
import { history } from "../page/methods.js";
import { NONE, badge, choices, facts, loaded, state, table, time } from "../page/parts.js";
import { linkWith, replaceRoute, unescapeKey } from "../page/route.js";
import { checked, session } from "../page/session.js";
import { edit, remove, revert } from "./change.js";
import { diff } from "./diff.js";
import { formatsOf, showValue } from "./value.js";

const VERSIONS_STEP = 20;
let versionsMax = VERSIONS_STEP;

export function keyPanel(route) {
  const key = unescapeKey(route.key);
  const watch = ({ revision }, changed) =>
    session.client.watch(key, { startRevision: revision + 1, onEvents: changed, onError: changed }).cancel;
  const source = live(`key ${route.key}`, () => checked(session.client.range(key)), { everyMs: 1000, watch });
  return [
    h("a.back", { href: linkWith({ key: "", from: "", to: "", as: "" }) }, "‹ All keys"),
    h("header", h("h2.mono", printable(key)), source.data?.pairs[0] && !session.isReadOnly && h(".actions",
      h("button", { onclick: () => edit(source.data.pairs[0]) }, "Edit"),
      h("button.danger", { onclick: () => remove(source.data.pairs[0]) }, "Delete"))),
    loaded(source, ({ pairs: [pair] }) => [
      pair ? current(pair, route) : state("key", "This key does not exist now"),
      h("h3.part", "History"),
      h("div", loaded(live(`history ${route.key}`, () => history(key, versionsMax), { inputs: `${source.timeMs} ${versionsMax}` }),
        (found) => versions(found, key, pair, route))),
    ]),
  ];
}

function current(pair, route) {
  const formats = formatsOf(pair.value), format = formats.includes(route.as) ? route.as : formats[0];
  return h("div",
    h(".bar",
      facts({ Revision: pair.modRevision, Created: pair.createRevision, Version: pair.version, Size: size(pair.value.length),
        Lease: pair.lease > 0 && h("span.mono", hex(pair.lease)) }),
      choices("Format", formats.map((one) => [one, linkWith({ as: one }), one === format]))),
    showValue(pair.value, format));
}

function versions({ versions: all, more, compacted }, key, pair, route) {
  if (!all.length) return h("p.note", compacted > 0 ? `There is no version since the compaction at revision ${compacted}.` : "It has never existed.");
  const find = (revision) => all.find((one) => String(one.modRevision) === revision);
  const to = find(route.to) ?? all[0], from = find(route.from) ?? all[all.indexOf(to) + 1];
  const choice = (name, chosen) => (one) => h("input", { type: "radio", name, checked: one === chosen,
    "aria-label": `Compare ${name} revision ${one.modRevision}`, onchange: () => replaceRoute({ [name]: one.modRevision }) });
  const change = ({ version }) => (version === 0 ? badge("deleted", "bad") : version === 1 ? badge("created", "good", "plus") : badge("changed"));
  const canRevert = (one) => !session.isReadOnly && one.version > 0 && one !== all[0];
  return [
    from && h(".compared", h("p.muted", `From revision ${from.modRevision} to ${to.modRevision}`), diff(from.value, to.value)),
    table([
      { title: "From", cell: choice("from", from) },
      { title: "To", cell: choice("to", to) },
      { title: "Revision", cell: (one) => one.modRevision },
      { title: "Time", cell: (one) => (one.timeMs ? time(one.timeMs) : NONE) },
      { title: "Change", cell: change },
      { title: "Size", class: "number", cell: (one) => (one.version ? size(one.value.length) : NONE) },
      { title: "Action", class: "number", cell: (one) => canRevert(one) && h("button.small", { onclick: () => revert(key, pair, one) }, "Revert to this") },
    ], all, (one) => one.modRevision),
    h("p.note", more && all.length >= versionsMax
      ? h("button.small", { onclick: () => redraw((versionsMax += VERSIONS_STEP)) }, "Show older versions")
      : more ? "Older versions are too large to show here: see coord history."
        : `${count(all.length, "version")}${compacted > 0 ? ` since the compaction at revision ${compacted}` : ""}.`),
  ];
}
