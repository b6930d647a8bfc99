// What `coord explain` finds: a time line with a lane for each node, and each incident with its evidence.

import { h } from "../page/dom.js";
import { clock, count, printable } from "../page/format.js";
import { live } from "../page/live.js";
import { incidents, memberPages } from "../page/methods.js";
import { badge, card, loaded, notice, silentMembers, state, table, time } from "../page/parts.js";
import { escapeKey, linkWith } from "../page/route.js";

const SPAN_MS_MIN = 60_000;

export function incidentsView(route) {
  const members = live("members", memberPages).data ?? [];
  const source = live("incidents", incidents, { everyMs: 3000, isCostly: true });
  return loaded(source, (found) => {
    const all = found.incidents.map((one, place) => ({ ...one, number: place + 1, id: escapeKey(`${one.kind}-${one.node}-${one.beganMs}`) }));
    return [
      silentMembers(found.silent, "The events"),
      found.unseen.length > 0 && notice("warn", printable(found.unseen.join(" "))),
      all.length === 0
        ? found.warnings.length === 0 && card("Incidents", "", state("good", "No incident", found.unseen.length > 0 ? "No incident was found in the events that this view covers." : "The recent events of the members show nothing wrong."))
        : [card("Time line", found.more ? `the newest ${all.length}` : count(all.length, "incident"), timeLine(all, members, source.timeMs, route.show)),
          card("Incidents", "newest first", h("ol.incidents", all.toReversed().map((one) => entry(one, one.id === route.show))))],
      others("Changes", found.changes),
      route.warnings ? others("Warnings", found.warnings) : folded(found.warnings),
    ];
  });
}

function others(title, rows) {
  return rows.length > 0 && card(title, "newest first",
    rows.toReversed().map((one) => h("p", time(one.beganMs), " ", printable(one.summary), " ", h("span.muted", printable(one.advice)))));
}

function folded(warnings) {
  return warnings.length > 0 && card("Warnings", "",
    h("p", `${count(warnings.length, "warning")} of a kind that also occurs in healthy clusters. `, h("a", { href: linkWith({ warnings: "all" }) }, "Show the warnings")));
}

function timeLine(all, members, nowMs, shown) {
  // End the time line at the latest incident if that is after `nowMs`, because the browser's clock may be behind the
  // nodes' clocks.
  const endMs = Math.max(nowMs, ...all.map((one) => one.endedMs ?? one.beganMs));
  const spanMs = 1.05 * Math.max(SPAN_MS_MIN, endMs - Math.min(...all.map((one) => one.beganMs)));
  const at = (timeMs) => 1 - (endMs - timeMs) / spanMs;
  const lanes = [...new Set([...members.map((member) => member.name).filter(Boolean).sort(), ...all.map((one) => one.node)])];
  const mark = (one) => h("a.mark", {
    key: one.id, href: linkWith({ show: one.id }), class: one.endedMs === null && "lasting", "aria-current": one.id === shown ? "true" : null,
    title: printable(one.summary), "aria-label": printable(one.summary), "--from": at(one.beganMs), "--to": at(one.endedMs ?? endMs),
  }, one.number);
  return h(".lanes",
    lanes.map((lane) => [h("strong", printable(lane) || "cluster"), h(".lane", all.filter((one) => one.node === lane).map(mark))]),
    h("span"), h("p.axis", [1, 0.5, 0].map((back) => h("span", clock(endMs - back * spanMs)))));
}

function entry(one, isShown) {
  const evidence = () => table([
    { title: "Time", cell: (row) => h("span.mono", clock(row.timeMs, { hasMs: true })) },
    { title: "Node", cell: (row) => printable(row.node) },
    { title: "What it saw", cell: (row) => printable(row.text) },
    { title: "Event", cell: (row) => h("span.mono.muted", printable(row.event)) },
  ], one.evidence, (row) => one.evidence.indexOf(row));
  return h("li", { key: one.id },
    h("p.head", h("span.count", one.number), time(one.beganMs), h("strong", printable(one.kind).replaceAll("_", " ")),
      one.node && badge(printable(one.node)),
      one.endedMs === null ? badge("goes on", "bad") : one.endedMs > one.beganMs && h("span.muted", `until ${clock(one.endedMs)}`)),
    h("p", printable(one.summary)),
    h("p.muted", printable(one.advice), " ",
      one.evidence.length > 0 && h("a", { href: linkWith({ show: isShown ? "" : one.id }), "aria-expanded": isShown }, isShown ? "Hide the evidence" : "Show the evidence")),
    isShown && h(".evidence", { mounted: (element) => element.parentNode.scrollIntoView({ block: "nearest" }) }, evidence()));
}
