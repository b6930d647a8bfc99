// Requests to the node. Each function converts the positional arrays of a reply, as defined in coord.cddl, to objects.

import { ask } from "./session.js";

const RANGE = 20, TXN = 21, MEMBER_LIST = 42, USER_GET = 64, ROLE_GET = 66, LOCKS = 70, SERVICES = 71, OVERVIEW = 72, QUOTA_LIST = 74;
const DISK_USAGE = 75, KEY_LIST = 76, CONNECTIONS = 77, INCIDENTS = 80, HISTORY = 81, NEWEST_WRITES = 87, LIMIT_USE = 93;
export const BY_NAME = [0, 0], OLDEST_FIRST = [1, 2]; // a range's sort order and sort target

function named(names, row) {
  return row && Object.fromEntries(names.split(" ").map((name, place) => [name, row[place]]));
}

export async function memberPages() {
  return (await ask(MEMBER_LIST, [false])).map(([id, name, , urls]) => ({ id: BigInt(id), name, urls }));
}

/**
 * Returns the URL of a member's web UI, if it has one. Only plain HTTP(S) URLs are accepted, because whoever adds a
 * member can choose its URLs, such as `javascript:` ones.
 */
export function pageOf({ urls }) {
  const url = urls.find((one) => /^https?:\/\/[^/?#@]+\/?$/.test(one));
  return url && `${url.replace(/\/$/, "")}/ui`;
}

export function rolesOf(user) {
  return ask(USER_GET, [user]);
}

/** Resolves to the `[key, rangeEnd]` of each range that a role may write. */
export async function writableBy(role) {
  return (await ask(ROLE_GET, [role])).filter(([, , type]) => type > 0).map(([key, rangeEnd]) => [key, rangeEnd]);
}

export async function overview(withSeries) {
  const found = named("state summary mayFail node members alarms warnings backupAgeS requestsPerS series",
    await ask(OVERVIEW, [withSeries], { timeoutMs: 2000 }));
  const member = "id name urls role isReachable problem detail lag syncUs requestsPerS sizeBytes quotaBytes release quorumUs roundTrips";
  return { ...found, members: found.members.map((row) => named(member, row)),
    series: named("stepS requestsPerS syncUs lag sizeBytes", found.series) };
}

function lease(row) {
  return { ...named("id ttlS grantedS", row), holder: named("name user address grantedMs", row[3]) };
}

export async function locks(prefix) {
  const [rows, more, nowMs] = await ask(LOCKS, [prefix, 0, 200], { timeoutMs: 2000 });
  const contender = (row) => ({ ...named("key fence sinceMs value", row), lease: lease(row[4]), mode: row[5], behind: row[6], mayHold: row[7] });
  const lock = (row) => ({ ...named("name kind permits holders waiters holderCount waiterCount", row),
    holders: row[3].map(contender), waiters: row[4].map(contender) });
  return { locks: rows.map(lock), more, nowMs };
}

export async function services(prefix) {
  const [rows, more] = await ask(SERVICES, [prefix], { timeoutMs: 2000 });
  const instance = ([address, metadata, status]) => ({ address, metadata, lease: lease(status) });
  return { services: rows.map(([name, instances, total]) => ({ name, instances: instances.map(instance), total })), more };
}

export async function keyList(prefix, start, limit, search) {
  const [rows, next] = await ask(KEY_LIST, [prefix, start, limit, search, false]);
  return { entries: rows.map((row) => named("name isFolder keys bytes modRevision lease", row)), next };
}

/**
 * Reads several ranges `[start, end, limit, order]` at one revision. Resolves to the count and the first keys of each,
 * without values.
 */
export async function firstKeys(intervals, revision = 0) {
  const range = ([start, end, limit, order]) => [RANGE, [start, end, limit, revision, ...order, false, true]];
  const [, results] = await ask(TXN, [[], intervals.map(range), []]);
  return results.map(([, , [rows, , count]]) => ({ pairs: rows.map((row) => named("key createRevision modRevision version lease", row)), count }));
}

export async function history(key, revision, limit) {
  const [rows, next, compacted] = await ask(HISTORY, [key, revision, limit]);
  const version = ([pair, timeMs]) => ({ ...named("key createRevision modRevision version lease value", pair), timeMs });
  return { versions: rows.map(version), next, compacted };
}

/** Resolves to the `{key, revision}` of each delete in a range of keys, as far as the history goes. */
export async function deletes(start, end) {
  const found = [], pageMax = 1000;
  for (const left = [[start, 0, 0]]; left.length; ) {
    const [first, after, before] = left.pop();
    const [rows, until, older, next] = await ask(NEWEST_WRITES, [first, end, after, before, pageMax, pageMax, false]);
    for (const [revision, , , , pairs] of rows) {
      for (const [[key, , , version]] of pairs) if (!version) found.push({ key, revision });
    }
    // An answer covers only the keys up to `next`, and only the revisions above `older`.
    if (older > after) left.push([first, after, older]);
    if (next.length) left.push([next, Math.max(after, older), until]);
  }
  return found;
}

export async function incidents() {
  const [rows, more, silent, unseen = [], changes = [], warnings = []] = await ask(INCIDENTS, [50, true], { timeoutMs: 10_000 });
  const incident = (row) => ({ ...named("kind node beganMs endedMs summary advice", row),
    evidence: row[6].map((one) => named("node timeMs event text", one)) });
  return { incidents: rows.map(incident), more, silent, unseen, changes: changes.map(incident), warnings: warnings.map(incident) };
}

export async function limitUse() {
  const [rows, silent] = await ask(LIMIT_USE, []);
  return { rows: rows.map((row) => named("user name limit use node delayed refused", row)), silent };
}

export async function connections(sort, isReversed) {
  const [rows, total, silent] = await ask(CONNECTIONS, [sort, 50, isReversed]);
  const names = "name user address protocol node windowMs requests receivedBytes sentBytes watches leases behind";
  return { rows: rows.map((row) => named(names, row)), total, silent };
}

export async function quotas() {
  return (await ask(QUOTA_LIST, [true])).map((row) => named("prefix bytes keys bytesMax keysMax isCounting", row));
}

export async function diskUsage(prefix, signal) {
  const [total, rows, leftOut] = await ask(DISK_USAGE, [prefix, 1, 30, true], { timeoutMs: 60_000, signal });
  const usage = (row) => named("name kind keys bytes oldVersions historyBytes", row);
  return { total: usage(total), rows: rows.map(usage), leftOut };
}
