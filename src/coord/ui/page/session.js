// The page's single client connection, and the state of the login.

import { connect } from "../coord.js";
import { handOver, takeOver } from "./handover.js";
import { forgetAll, live, redraw, setActive } from "./live.js";
import { keepRoutePrivate } from "./route.js";

const AUTH_STATUS = 60;
const PROBE_INTERVAL_MS = 5000;

/** The `{user, token}` that a reload keeps, or null. */
let login = null;

export const session = {
  client: null,
  isReadOnly: document.documentElement.dataset.ui !== "on",
  /** Whether the login form must be shown. It is null until the node has told, and while the page ends. */
  needsLogin: null,
  /** When the connection was lost, in Unix milliseconds, or 0. */
  lostAtMs: 0,
};

export function startSession() {
  login = takeOver();
  session.client = connect({ name: "coord page", ...login, onState });
  document.onvisibilitychange = updateActivity;
  addEventListener("pagehide", onLeave);
}

function onLeave({ persisted }) {
  if (!login) return;
  if (!persisted) return handOver(login);
  // The browser keeps this page for its Back button. Empty the page now, and start afresh if the tab returns.
  session.client.close("you have left the page");
  setNeedsLogin(null);
  addEventListener("pageshow", logOut);
}

/** Returns the user who is logged in, or "". */
export function currentUser() {
  return login?.user ?? "";
}

export async function logIn(user, password) {
  login = { user, token: await session.client.login(user, password) };
  setNeedsLogin(false);
}

/**
 * Logs out by reloading the page. A connection cannot drop its login, and the reload also discards all of the user's
 * data.
 */
export function logOut() {
  setNeedsLogin(null);
  keepRoutePrivate("");
  location.reload();
}

/**
 * Asks the node every few seconds whether authentication is enabled, and returns the data source. That also finds a
 * frozen node, which keeps its connection open, while a view may send no request for a long time.
 */
export function authStatus() {
  const load = async () => {
    const [isOn, revision] = await ask(AUTH_STATUS);
    if (!isOn && session.needsLogin) setNeedsLogin(false);
    return { isOn, revision };
  };
  return live("auth status", load, { everyMs: PROBE_INTERVAL_MS });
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
  setNeedsLogin(isOn && !(login && session.client.user));
}

function setNeedsLogin(value) {
  if (value !== false) login = null;
  if (value !== session.needsLogin) forgetAll();
  session.needsLogin = value;
}

function updateActivity() {
  setActive(session.client.state === "connected" && !document.hidden);
  redraw();
}
