// The frame around the views: navigation, the state of the connection, and the keyboard.

import { changeDialog, dropUnlessEdited, isEdited } from "../views/change.js";
import { clientsView } from "../views/clients.js";
import { clusterView } from "../views/cluster.js";
import { incidentsView } from "../views/incidents.js";
import { keysView } from "../views/keys.js";
import { locksView } from "../views/locks.js";
import { h, patch } from "./dom.js";
import { clock, printable, sentence } from "./format.js";
import { icon } from "./icons.js";
import { live, onDraw, redraw } from "./live.js";
import { loginForm } from "./login.js";
import { memberPages, pageOf } from "./methods.js";
import { badge, notice, state } from "./parts.js";
import { currentRoute, keepRoutePrivate, link } from "./route.js";
import { authStatus, currentUser, logOut, session, startSession } from "./session.js";

const VIEWS = [
  { view: "cluster", title: "Cluster", icon: "cluster", render: clusterView },
  { view: "locks", title: "Locks", more: " and services", icon: "lock", render: locksView },
  { view: "keys", title: "Keys", icon: "key", render: keysView },
  { view: "incidents", title: "Incidents", icon: "incident", render: incidentsView },
  { view: "clients", title: "Clients", more: " and space", icon: "clients", render: clientsView },
];

function draw() {
  keepRoutePrivate(currentUser());
  const route = currentRoute();
  const chosen = VIEWS.find(({ view }) => view === (route.view || "cluster"));
  const title = chosen ? chosen.title + (chosen.more ?? "") : "No such view";
  document.title = [title, session.client.node && printable(session.client.node.name), "coord"].filter(Boolean).join(" · ");
  // Load the member list in advance, once per connection. If this node goes down, the page can then link to the other
  // members.
  const members = session.needsLogin === false ? live("members", memberPages).data : [];
  if (session.needsLogin !== null) authStatus();
  patch(document.getElementById("app"), [
    h("button.skip", { onclick: () => document.querySelector("main").focus() }, "Skip to the content"),
    topBar(chosen),
    h(".banner", { role: "alert" }, session.lostAtMs > 0 && disconnected(members ?? [])),
    h("main", { key: route.view, tabindex: -1, class: session.lostAtMs > 0 && "old", mounted: () => scrollTo(0, 0) },
      !session.needsLogin && h("h1.unseen", title), content(chosen, route)),
    session.needsLogin === false && changeDialog(),
  ]);
}

function content(chosen, route) {
  if (session.needsLogin) return loginForm();
  if (session.needsLogin === null) return h(".state.loading", { role: "status" }, h("span.spinner"), h("p", "Connecting…"));
  return chosen?.render(route) ?? state("info", "There is no such view", h("a", { href: "#/cluster" }, "Show the cluster"));
}

function topBar(chosen) {
  const tab = (one, place) =>
    h("a", { href: link({ view: one.view }), "aria-current": one === chosen ? "page" : null, "aria-keyshortcuts": place + 1, title: `Press ${place + 1}` },
      icon(one.icon), h("span", one.title, one.more && h("span.more", one.more)));
  return h("header.top",
    h("a.brand", { href: "#/cluster" }, h("img", { src: new URL("../icon.svg", import.meta.url).href, alt: "", width: 22, height: 22 }), "coord"),
    h("nav.tabs", { "aria-label": "Views" }, VIEWS.map(tab)),
    h(".status",
      session.isReadOnly && badge("Read-only", "", "lock"),
      connectionBadge(),
      currentUser() && h("button.quiet", { onclick: logOut }, `Log out ${printable(currentUser())}`),
      h("button.quiet", { onclick: switchTheme, "aria-label": "Switch between light and dark", title: "Light or dark" }, icon("theme"))));
}

function connectionBadge() {
  const { state: now, node } = session.client;
  if (now === "connected") return h("span.connected", h("span.dot"), h("span", h("span.more", "Live from "), printable(node.name)));
  return now === "connecting" ? badge("Connecting") : badge("Disconnected", "bad");
}

function disconnected(members) {
  const { node, reason, state: now } = session.client;
  if (now === "closed") return notice("bad", sentence(reason), " ", h("button", { onclick: () => location.reload() }, "Reload"));
  if (!node) return notice("bad", h("strong", "The page cannot connect to its node. "), "It keeps trying. If you use a proxy, make sure that it forwards WebSocket connections.");
  const others = members.filter((member) => member.id !== node.member && pageOf(member));
  return notice("bad",
    h("strong", `${printable(node.name)}, which served this page, does not answer. `),
    `What you see is out of date: it is from before ${clock(session.lostAtMs)}. The page reconnects by itself.`,
    others.length > 0 && h("span.others", "Or open the page on",
      others.map((member) => h("a.button", { href: pageOf(member) + location.hash }, printable(member.name)))));
}

/**
 * Toggles between the light and dark theme until the page is reloaded. By default, the page follows the system's
 * setting.
 */
function switchTheme() {
  const { dataset } = document.documentElement;
  const isDark = dataset.theme ? dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  dataset.theme = isDark ? "light" : "dark";
}

function onKey(event) {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest("input, textarea, dialog")) return;
  const chosen = VIEWS[event.key - 1], search = document.querySelector("input[type=search]");
  if (chosen) {
    location.hash = link({ view: chosen.view });
  } else if (event.key === "/" && search) {
    event.preventDefault();
    search.select();
  }
}

startSession();
onDraw(draw);
addEventListener("hashchange", () => {
  dropUnlessEdited();
  redraw();
});
// Two entries of the history may show the same URL, as `keepRoutePrivate` has left them.
addEventListener("popstate", redraw);
addEventListener("beforeunload", (event) => isEdited() && session.needsLogin !== null && event.preventDefault());
addEventListener("keydown", onKey);
