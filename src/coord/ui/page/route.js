// Routing by the URL fragment, such as `#/keys?key=app/config`. A browser never sends the fragment to the node.

import { bytes } from "../coord.js";

/** Returns the view and its parameters. Their values are escaped, as by `escapeKey`. */
export function currentRoute() {
  const [, view, query] = /^#?\/?([^?]*)\??(.*)$/s.exec(location.hash);
  const parameters = query.split("&").map((item) => /^([^=]*)=?(.*)$/s.exec(item));
  return { ...Object.fromEntries(parameters.map(([, name, value]) => [name, escapeKey(unescapeKey(value))])), view };
}

/** Returns the link to a view. Empty parameters are left out. */
export function link({ view, ...parameters }) {
  const query = Object.entries(parameters).filter(([name, value]) => name && value).map((item) => item.join("="));
  return `#/${view}${query.length ? "?" : ""}${query.join("&")}`;
}

/** Returns the link to the current view, with the parameters in `changes` replaced. */
export function linkWith(changes) {
  return link({ ...currentRoute(), ...changes });
}

export function linkToKey(key) {
  return link({ view: "keys", key: escapeKey(key) });
}

export function linkToFolder(prefix) {
  return link({ view: "keys", open: escapeKey(prefix) });
}

/** Changes parameters of the current view without adding an entry to the browser's history. */
export function replaceRoute(changes) {
  location.replace(linkWith(changes));
}

/**
 * Shows the parameters of a URL, such as a key or a search, only to the user who first visited it. Anybody else who
 * comes to this entry of the tab's history gets the bare view. `user` is "" if nobody is logged in.
 */
export function keepRoutePrivate(user) {
  const visit = history.state;
  if (!visit) {
    if (user) history.replaceState({ user, hash: location.hash }, "");
    return;
  }
  const hash = visit.user === user ? visit.hash : visit.hash.split("?")[0];
  if (hash !== location.hash) history.replaceState(visit, "", hash);
}

/**
 * Percent-encodes a key for use in links and as a row id. `encodeURIComponent` cannot encode keys that are not UTF-8.
 */
export function escapeKey(key) {
  const percent = (byte) => `%${byte.toString(16).padStart(2, "0").toUpperCase()}`;
  return Array.from(bytes(key), (byte) => String.fromCharCode(byte))
    .join("")
    .replace(/[^\w./~:@-]/g, (character) => percent(character.charCodeAt(0)));
}

export function unescapeKey(escaped = "") {
  const parts = escaped.split(/%([0-9a-f]{2})/i);
  return Uint8Array.from(parts.flatMap((part, place) => (place % 2 ? parseInt(part, 16) : [...bytes(part)])));
}
