// The view of the cluster's health: a summary, a table of the members, and charts of the last 15 minutes.

import { h } from "../page/dom.js";
import { compact, duration, number, printable, seconds, sentence, size } from "../page/format.js";
import { icon } from "../page/icons.js";
import { live } from "../page/live.js";
import { overview, pageOf } from "../page/methods.js";
import { NONE, badge, card, facts, loaded, meter, notice, table } from "../page/parts.js";

const TONES = { healthy: "good", degraded: "warn", unavailable: "bad" };
const CHART_S = 900;
const micro = (us) => duration(us / 1000);
/**
 * Each chart is `[series, title, formatter, minimum top of the y axis]`. The minimum keeps small values, such as a lag
 * of one entry, from filling the whole chart.
 */
const CHARTS = [
  ["requestsPerS", "Requests per second", compact, 10],
  ["syncUs", "Slowest disk sync", micro, 5000],
  ["lag", "Largest lag, in entries", compact, 20],
  ["sizeBytes", "Store size", size, 1],
];

export function clusterView() {
  const source = live("overview", () => overview(false), { everyMs: 1000 });
  const series = live("series", () => overview(true), { everyMs: 5000 }).data?.series;
  return loaded(source, (cluster) => [
    verdict(cluster),
    h(".notices",
      cluster.alarms.map(([member, text]) => notice("bad", h("strong", `Alarm at ${printable(member)}: `), printable(text))),
      cluster.warnings.map(([member, text]) => notice("warn", h("strong", `${printable(member)}: `), sentence(text)))),
    card("Members", `as ${printable(cluster.node)} sees them`, members(cluster)),
    series && h(".charts", CHARTS.map(([name, ...kind]) => chart(series[name], series.stepS, ...kind))),
  ]);
}

function verdict({ state, summary, members: all, backupAgeS }) {
  const tone = TONES[state] ?? "warn";
  return h("section.card.verdict", { class: tone },
    h("h2", { role: "status" }, icon(tone), printable(summary)),
    facts({
      "Reachable members": `${all.filter((member) => member.isReachable).length} of ${all.length}`,
      "Last scheduled backup": backupAgeS === null ? "none" : `${seconds(backupAgeS)} ago`,
    }));
}

function members(cluster) {
  const known = (value, format) => (value === null ? NONE : format(value));
  const name = (member) => {
    const label = h("strong", printable(member.name) || "not started");
    if (member.name === cluster.node) return [label, h("span.faint", " this node")];
    return pageOf(member) ? h("a", { href: pageOf(member) }, label) : label;
  };
  const condition = ({ problem, detail, isReachable }) => [
    problem ? badge(printable(problem), isReachable ? "warn" : "bad") : badge("fine", "good"),
    problem && detail && h(".detail", printable(detail)),
  ];
  const store = ({ sizeBytes, quotaBytes }) =>
    known(sizeBytes, () => [size(sizeBytes), quotaBytes > 0 && [h("span.faint", ` of ${size(quotaBytes)}`), meter(sizeBytes / quotaBytes)]]);
  const roundTrip = ({ quorumUs = null, roundTrips }) =>
    known(quorumUs, () => h("span", { title: roundTrips.map(([to, us]) => `${printable(to)}: ${micro(us)}`).join(", ") }, micro(quorumUs)));
  return table([
    { title: "Member", cell: name },
    { title: "Role", cell: ({ role }) => (role === "leader" ? badge(role, "info", "leader") : badge(role, "", "follower")) },
    { title: "State", cell: condition },
    { title: "Lag", class: "number", hint: "Committed log entries that the member has not applied yet", cell: (one) => known(one.lag, number) },
    { title: "Sync", class: "number", hint: "Mean duration of the member's recent disk syncs of the log", cell: (one) => known(one.syncUs, micro) },
    { title: "Round trip", class: "number", hint: "Shortest recent round-trip time from the member to its nearest quorum", cell: roundTrip },
    { title: "Requests/s", class: "number", cell: (one) => known(one.requestsPerS, compact) },
    { title: "Store", class: "number", cell: store },
    { title: "Release", class: "number", cell: (one) => known(one.release, printable) },
  ], cluster.members, (member) => member.id);
}

/**
 * Draws a line chart. Null values leave gaps in the line. With less than 15 minutes of data, the time axis is shortened
 * to fit.
 */
function chart(all, stepS, title, format, leastTop) {
  const values = all.slice(Math.max(0, all.findIndex((value) => value !== null)));
  const known = values.filter((value) => value !== null), peak = Math.max(0, ...known);
  const steps = Math.max(values.length - 1, 60 / stepS);
  const runs = [[]];
  values.forEach((value, place) => {
    const x = 100 - (100 * (values.length - 1 - place)) / steps;
    if (value === null) runs.push([]);
    else runs.at(-1).push([x.toFixed(2), (39 - (36 * value) / Math.max(peak, leastTop)).toFixed(2)]);
  });
  const lines = runs.filter((run) => run.length);
  return h("section.card.chart", { key: title },
    h("h3", title),
    h("p.value", known.length ? format(known.at(-1)) : NONE, known.length > 0 && h("span.faint", `peak ${format(peak)}`)),
    h("svg", { viewBox: "0 0 100 40", preserveAspectRatio: "none", "aria-hidden": true },
      h("path.area", { d: lines.map((run) => `M${run[0][0]},40L${run.join("L")}V40z`).join("") }),
      h("path.line", { d: lines.map((run) => `M${run.join("L")}h0`).join("") })),
    h("p.axis", h("span", `${Math.round(Math.min(CHART_S, steps * stepS) / 60)} min ago`), h("span", "now")));
}
