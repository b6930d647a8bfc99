// The page's single client connection, and the state of the login.

import { connect } from "../coord.js";
import { forgetAll, live, redraw, setActive } from "./live.js";

const AUTH_STATUS = 60;
const PROBE_INTERVAL_MS = 5000;
/**
 * The name under which the login token is kept in `sessionStorage`, which is cleared with the tab. A cookie would be
 * sent to every port of this host. The name includes the page's path, so nodes behind one proxy have separate logins.
 */
const LOGIN_ITEM = `coord.login${new URL("../..", import.meta.url).pathname.slice(0, -1)}`;

export const session = {
  client: null,
  isReadOnly: document.documentElement.dataset.ui !== "on",
  /** Whether the login form must be shown. It is null until the node has reported whether authentication is enabled. */
  needsLogin: null,
  /** When the connection was lost, in Unix milliseconds, or 0. */
  lostAtMs: 0,
};

export function startSession() {
  const login = JSON.parse(storage()?.getItem(LOGIN_ITEM) ?? "{}");
  session.client = connect({ name: "coord page", ...login, onState });
  document.onvisibilitychange = updateActivity;
}

export async function logIn(user, password) {
  const token = await session.client.login(user, password);
  storage()?.setItem(LOGIN_ITEM, JSON.stringify({ user, token }));
  setNeedsLogin(false);
}

/**
 * Logs out by reloading the page. A connection cannot drop its login, and the reload also discards all of the user's
 * data.
 */
export function logOut() {
  storage()?.removeItem(LOGIN_ITEM);
  location.reload();
}

/**
 * Asks the node something cheap every few seconds. A frozen node keeps its connection open, so the page notices it only
 * by an unanswered request, and a view may send none for a long time.
 */
export function probeNode() {
  live("probe", () => session.client.request(AUTH_STATUS), { everyMs: PROBE_INTERVAL_MS });
}

/** Sends a request, and resolves to its result. If the node demands a login, the login form is shown. */
export async function ask(method, args, options) {
  return (await checked(session.client.request(method, args, options))).result;
}

/** Awaits a call of the client. If it fails because a login is needed, shows the login form, and rethrows the error. */
export async function checked(call) {
  try {
    return await call;
  } catch (error) {
    if (error.code === "Unauthenticated" || error.refusal === "NoLogin") setNeedsLogin(true);
    throw error;
  }
}

async function onState(state) {
  session.lostAtMs = state === "connected" ? 0 : session.lostAtMs || Date.now();
  updateActivity();
  if (state !== "connected") return;
  // A node that has not joined a cluster yet cannot report its auth status. Assume that no login is needed, so that the
  // views can show what the node is waiting for.
  const [isOn] = await ask(AUTH_STATUS).catch(() => [false]);
  setNeedsLogin(isOn && !session.client.user);
}

function setNeedsLogin(value) {
  if (value) storage()?.removeItem(LOGIN_ITEM);
  if (value !== session.needsLogin) forgetAll();
  session.needsLogin = value;
}

function updateActivity() {
  setActive(session.client.state === "connected" && !document.hidden);
  redraw();
}

/** Returns `sessionStorage`, or null. Accessing it throws in a browser that blocks cookies. */
function storage() {
  try {
    return sessionStorage;
  } catch {
    return null;
  }
}
