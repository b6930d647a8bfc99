// The last runs of the jobs of `coord once`. client/work_keys/records.py defines their keys.

import { jobs, keyOf, readEach } from "../page/catalog.js";
import { h } from "../page/dom.js";
import { duration, lenient, printable } from "../page/format.js";
import { live } from "../page/live.js";
import { NONE, allowed, badge, card, command, loaded, state, table, time } from "../page/parts.js";
import { escapeKey, linkWith } from "../page/route.js";
import { session } from "../page/session.js";

const RUNS_MAX = 20;
const TONES = new Map([["running", "info"], ["succeeded", "good"], ["failed", "bad"], ["lost", "warn"]]);
/** Stands in for the newest run of a job that is overdue before it has ever run. */
const NO_RUN = { id: "", client: "", status: "no run yet", error: "", place: 0, isOverdue: true };

/** Shows all runs of the job called `search`, and the newest run of each job whose name begins so. */
export function runsCard(search) {
  const source = live("runs", () => load(search), { everyMs: 3000, isCostly: true, inputs: search });
  return card("Runs", "of coord once", loaded(source, ({ rows, more }) => [
    rows.length ? runTable(rows) : state("clock", `No run${allowed()} was found`, command("coord once report --every 1h -- date")),
    more && h("p.note", "There are more jobs. Type the beginning of a name to find them."),
  ]));
}

async function load(search) {
  const { names, more } = await jobs(search);
  const shown = async (name) => (await runsOf(name)).slice(0, name === search ? RUNS_MAX : 1);
  return { rows: (await readEach([...new Set([search, ...names])].filter(Boolean), shown)).flat(), more };
}

async function runsOf(name) {
  const read = (key, options) => session.client.range(keyOf(`${name}/once/${key}`), options);
  const { pairs, revision } = await read("runs");
  const runs = pairs.flatMap(({ value }) => parse(value)).map((run, place) => ({ ...run, name, place }));
  if (runs[0]?.status === "running") {
    const lock = await read("lock/", { prefix: true, keysOnly: true, revision });
    if (!lock.pairs.some((kv) => kv.lease > 0 && kv.createRevision === runs[0].fence)) runs[0].status = "lost";
  }
  const isLate = (await read("schedule", { revision })).pairs.some(({ value }) => isOverdue(value, runs));
  if (!runs.length) return isLate ? [{ ...NO_RUN, name }] : [];
  runs[0].isOverdue = isLate;
  return runs;
}

/** Returns true if the job's next run is overdue, by the same rule as in client/work_keys/job_status.py. */
function isOverdue(schedule, runs) {
  try {
    const due = JSON.parse(lenient(schedule));
    if (due.written_ms && !runs.length) return false;
    const beganMs = runs.find((run) => run.fence)?.began_ms ?? 0;
    return Date.now() > due.overdue_ms + Math.max(0, beganMs - due.written_ms);
  } catch {
    return false;
  }
}

/**
 * Parses a job's list of runs, and drops malformed entries. The value is untrusted: anybody with write access can set
 * it.
 */
function parse(value) {
  const isRun = (run) => [run.id, run.client, run.error].every((one) => typeof one === "string") && TONES.has(run.status)
    && [run.fence, run.took_ms, run.began_ms, new Date(run.began_ms).getTime()].every(Number.isInteger);
  try {
    return JSON.parse(lenient(value)).filter(isRun);
  } catch {
    return [];
  }
}

function runTable(rows) {
  return table([
    { title: "Name", cell: ({ name }) => h("a.mono", { href: linkWith({ prefix: escapeKey(printable(keyOf(name))) }), title: "Show its last runs" }, printable(keyOf(name))) },
    { title: "For", cell: (run) => [h("span.mono", printable(run.id)), run.is_early === true && h(".detail", "ran too early, because a clock was wrong")] },
    { title: "Status", cell: (run) => [badge(run.status, TONES.get(run.status) ?? "warn"), run.isOverdue === true && badge("next run is overdue", "warn"), run.error !== "" && h(".detail", printable(run.error))] },
    { title: "Client", cell: (run) => printable(run.client) },
    { title: "Began", class: "number", cell: (run) => (run.began_ms === undefined ? NONE : time(run.began_ms)) },
    { title: "Took", class: "number", cell: (run) => (["succeeded", "failed"].includes(run.status) ? duration(run.took_ms) : NONE) },
    { title: "Fence", class: "number", cell: (run) => run.fence ?? NONE },
  ], rows, (run) => `${run.place} ${run.name}`);
}
