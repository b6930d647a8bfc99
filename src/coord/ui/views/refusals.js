// Which changes the page refuses. The rules for a revert are those of `coord revert`, in cli/commands/history/revert_plan.py.

import { keyOf, nameOf } from "../page/catalog.js";
import { hex, printable } from "../page/format.js";

/** Returns whether a version of a key is named after its own lease, as a client's entry in a lock is (S25). */
export function isOfLock(pair) {
  return pair?.lease > 0 && nameOf(pair.key).endsWith(`/${hex(pair.lease)}`);
}

export const OF_LOCK = "This key is or was a client's entry in a lock, an election or a service, so only that client may create or revert it.";

/** Returns why a key that belongs to the queue or job `owner` may not be written. `command` can do so anyway. */
export function ownedRefusal(owner, done, command) {
  return `This key belongs to the ${owner.kind} “${printable(keyOf(owner.name))}”, so it cannot be ${done} on this page. `
    + `“${command}” can do that, but may repeat or lose work.`;
}

/**
 * Returns why a key may not be reverted from `pair` to `version`, or "" if it may. `owner` is the queue or job that the
 * key belongs to, if any.
 */
export function revertRefusal(owner, pair, version) {
  if (owner) return ownedRefusal(owner, "reverted", "coord revert --with-queues-and-jobs");
  if (isOfLock(pair) || isOfLock(version)) return OF_LOCK;
  if (pair?.lease > 0 || version.lease > 0) {
    return "A key with a lease belongs to a running program, so this page does not revert from or to a version with a lease. "
      + "“coord revert --one-key” can do that.";
  }
  return "";
}
