// What the user may write, so that the page offers no change that the node would refuse.

import { nameOf } from "./catalog.js";
import { live } from "./live.js";
import { rolesOf, writableBy } from "./methods.js";
import { authStatus, currentUser, session } from "./session.js";

/** Returns whether to offer changes of `key`. In doubt it does, because the node has the last word. */
export function mayChange(key) {
  if (session.isReadOnly) return false;
  const status = authStatus().data, name = nameOf(key);
  if (status?.isOn === false || !currentUser()) return true;
  const { data, error } = live("writable", writable, { inputs: status?.revision });
  const covers = ([start, end]) => name === start || (name > start && (end === "\0" || name < end));
  return Boolean(error || data?.some(covers));
}

/** Resolves to the `[key, rangeEnd]` of each permission to write, as strings. */
async function writable() {
  const roles = await rolesOf(currentUser());
  if (roles.includes("root")) return [["", "\0"]];
  return (await Promise.all(roles.map(writableBy))).flat().map((range) => range.map(nameOf));
}
