// The panel for one key: its current value, updated live, and its history with a diff between any two versions.

import { ownerOf } from "../page/catalog.js";
import { h } from "../page/dom.js";
import { hex, printable, size } from "../page/format.js";
import { live } from "../page/live.js";
import { history } from "../page/methods.js";
import { NONE, badge, choices, facts, loaded, state, table, time } from "../page/parts.js";
import { mayChange } from "../page/rights.js";
import { escapeKey, linkWith, replaceRoute, unescapeKey } from "../page/route.js";
import { checked, session } from "../page/session.js";
import { edit, remove, revert } from "./change.js";
import { diff } from "./diff.js";
import { revertRefusal } from "./refusals.js";
import { formatsOf, showValue } from "./value.js";

const PAGE = 20;

export function keyPanel(route) {
  const key = unescapeKey(route.key);
  // A node that is cut off sends no events. So read the key again when its watch is interrupted: if that read fails, the
  // value is marked as out of date.
  const watch = ({ revision }, changed) =>
    session.client.watch(key, { startRevision: revision + 1, onEvents: changed, onRetry: changed, onError: changed }).cancel;
  const source = live(`key ${route.key}`, () => checked(session.client.range(key)), { everyMs: 1000, watch });
  return [
    h("a.back", { href: linkWith({ key: "", from: "", to: "", until: "", as: "" }) }, "‹ All keys"),
    h("header", h("h2.mono", printable(key)), mayChange(key) && source.data?.pairs[0] && h(".actions",
      h("button", { onclick: () => edit(source.data.pairs[0]) }, "Edit"),
      h("button.danger", { onclick: () => remove(source.data.pairs[0]) }, "Delete"))),
    loaded(source, ({ pairs: [pair] }) => [
      pair ? current(pair, route) : state("key", "This key does not exist now"),
      h("h3.part", "History"),
      h("div", loaded(live(`history ${route.key}`, () => history(key, revisionOf(route.until), PAGE), { inputs: `${source.timeMs} ${route.until}` }),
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

function revisionOf(parameter) {
  return /^\d+$/.test(parameter) && Number.isSafeInteger(Number(parameter)) ? Number(parameter) : 0;
}

/**
 * Returns a data source for the version that the key had at `revision`, with null as data if there is none. The node is
 * asked only if that version is not among the `listed` ones.
 */
function versionAt(key, revision, listed) {
  const data = listed.find((one) => one.modRevision <= revision);
  if (!revision || (data && revision <= listed[0].modRevision)) return { data: data ?? null };
  return live(`version ${escapeKey(key)} ${revision}`, async () => (await history(key, revision, 1)).versions[0] ?? null);
}

function comparison(from, to, isChosen) {
  const stored = ({ version, value }) => (version ? value : null);
  return loaded(to, (after) => loaded(from, (before) => (before && after
    ? h(".compared", h("p.muted", `From revision ${before.modRevision} to ${after.modRevision}`), diff(stored(before), stored(after)))
    : isChosen && h("p.note", "The history has no such version to compare."))));
}

function versions({ versions: all, next, compacted }, key, pair, route) {
  const turn = (label, changes) => h("button.small", { onclick: () => (location.hash = linkWith(changes)) }, label);
  const newest = route.until && turn("Newest versions", { until: "" });
  const end = compacted > 0 ? `The history before revision ${compacted} is compacted.` : !all.length && "There is no version.";
  const footer = h("p.note", newest, " ", next > 0 ? turn("Older versions", { until: next, to: route.to || all[0].modRevision }) : end);
  if (!all.length) return footer;
  // The two versions to compare may not be on the current page of the history, so `versionAt` loads them if needed.
  const to = versionAt(key, revisionOf(route.to) || all[0].modRevision, all);
  const from = versionAt(key, revisionOf(route.from) || (to.data?.modRevision ?? 1) - 1, all);
  const choice = (name, chosen) => (one) => h("input", { type: "radio", name, checked: one.modRevision === chosen.data?.modRevision,
    "aria-label": `Compare ${name} revision ${one.modRevision}`, onchange: () => replaceRoute({ [name]: one.modRevision }) });
  const change = ({ version }) => (version === 0 ? badge("deleted", "bad") : version === 1 ? badge("created", "good", "plus") : badge("changed"));
  const owner = live(`owner ${route.key}`, () => ownerOf(key), { inputs: all[0].modRevision }).data;
  const canRevert = (one) => mayChange(key) && owner !== undefined && one.version > 0 && one.modRevision !== pair?.modRevision
    && !revertRefusal(owner, pair, one);
  const refusals = new Set(all.filter((one) => one.version > 0).map((one) => revertRefusal(owner, pair, one)));
  return [
    comparison(from, to, Boolean(route.from || route.to)),
    table([
      { title: "From", cell: choice("from", from) },
      { title: "To", cell: choice("to", to) },
      { title: "Revision", cell: (one) => one.modRevision },
      { title: "Time", cell: (one) => (one.timeMs ? time(one.timeMs) : NONE) },
      { title: "Change", cell: change },
      { title: "Size", class: "number", cell: (one) => (one.version ? size(one.value.length) : NONE) },
      { title: "Action", class: "number", cell: (one) => canRevert(one) && h("button.small", { onclick: () => revert(key, pair, one) }, "Revert to this") },
    ], all, (one) => one.modRevision),
    h("div", [...refusals].map((refusal) => refusal && h("p.note", refusal))),
    footer,
  ];
}
