// Hands the login over to the page that a reload puts in this one's place, and to no other page.
//
// A page that remembered its login when the tab comes back from another address could not be logged out from there, and
// the next person at the browser would get in with the Back button.

/**
 * The token waits under this name in `sessionStorage`, because a cookie would be sent to every port of this host. The
 * name includes the page's path, so nodes behind one proxy have separate logins.
 */
const ITEM = `coord.login${new URL("../..", import.meta.url).pathname.slice(0, -1)}`;
/** Some browsers round their clocks. */
const CLOCK_ERROR_MS = 200;

// Not every browser tells a page why it ends, so `takeOver` checks again.
let mayBeReload = true;
addEventListener("pageswap", ({ activation }) => (mayBeReload = activation?.navigationType === "reload"));

/** Leaves `{user, token}` for the next page. Call it when this page ends. */
export function handOver(login) {
  if (mayBeReload) storage()?.setItem(ITEM, JSON.stringify({ login, leftAtMs: Date.now() }));
}

/** Returns the login of the page that this one has replaced by a reload, or null. */
export function takeOver() {
  const { login, leftAtMs } = JSON.parse(storage()?.getItem(ITEM) ?? "{}");
  storage()?.removeItem(ITEM);
  // A reload begins before the old page ends. A later one, such as that of an error page, gets no login.
  const beganInTime = Date.now() - performance.now() < leftAtMs + CLOCK_ERROR_MS;
  return beganInTime && performance.getEntriesByType("navigation")[0]?.type === "reload" ? login : null;
}

/** Returns `sessionStorage`, or null. Accessing it throws in a browser that blocks cookies. */
function storage() {
  try {
    return sessionStorage;
  } catch {
    return null;
  }
}
