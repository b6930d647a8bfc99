// The page's one client, and who is logged in.

import { connect } from "../coord.js";
import { forgetAll, redraw, setActive } from "./live.js";

const AUTH_STATUS = 60;
/** In `sessionStorage`, which ends with the tab. A cookie would go to every port of this host. Each path of a proxy has its own. */
const LOGIN_ITEM = `coord.login${new URL("../..", import.meta.url).pathname.slice(0, -1)}`;

export const session = {
  client: null,
  isReadOnly: document.documentElement.dataset.ui !== "on",
  /** Null until the node has said whether it wants a login. */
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

/** A connection stays its user's. So the page starts again, which also drops all that it holds. */
export function logOut() {
  storage()?.removeItem(LOGIN_ITEM);
  location.reload();
}

/** Resolves to the result of a request. A refusal for want of a login leads to the form. */
export async function ask(method, args, options) {
  return (await checked(session.client.request(method, args, options))).result;
}

/** Passes on what a call of the client gives, like `ask`. */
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
  // A node without a cluster cannot tell. The views then show what it waits for.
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

/** A browser that blocks cookies throws an error here. */
function storage() {
  try {
    return sessionStorage;
  } catch {
    return null;
  }
}
