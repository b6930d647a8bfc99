// The UI components that the views share.

import { h } from "./dom.js";
import { clock, printable, sentence } from "./format.js";
import { icon } from "./icons.js";
import { session } from "./session.js";

/** A titled box. `aside` is shown beside the title. */
export function card(title, aside, ...children) {
  return h("section.card", { key: title, "aria-label": title }, h("header", h("h2", title), h(".aside", aside)), ...children);
}

/** `tone` is "good", "warn", "bad" or "info". */
export function notice(tone, ...children) {
  return h(".notice", { class: tone }, icon(tone), h("div", ...children));
}

export function badge(label, tone = "", iconName = tone) {
  return h("span.badge", { class: tone }, iconName && icon(iconName), label);
}

/** A placeholder with an icon and a message, shown instead of content that is empty or unavailable. */
export function state(iconName, title, ...children) {
  return h(".state", { key: "state" }, icon(iconName), h("p.title", title), children.map((child) => h("p", child)));
}

/**
 * Returns a qualifier for messages about empty lists. A logged-in user's lists omit what the user may not read, so an
 * empty list does not prove that nothing exists.
 */
export function allowed() {
  return session.client.user ? " that you may see" : "";
}

export function command(text) {
  return h("code.command", text);
}

/**
 * A bar that is filled to `share`, between 0 and 1. It is hidden from screen readers, because the number is shown next
 * to it.
 */
export function meter(share, tone = "") {
  return h("span.meter", { class: tone, "--share": Math.max(0, Math.min(1, share || 0)), "aria-hidden": true });
}

export function time(timeMs, label = clock(timeMs)) {
  const exact = new Date(timeMs).toISOString();
  return h("time", { datetime: exact, title: exact }, label);
}

export const NONE = h("span.faint", "–");

/** Returns a warning that names the members that did not respond, and whose data is therefore missing. */
export function silentMembers(silent, what) {
  const names = silent.map(([name, reason]) => `${printable(name)} (${printable(reason)})`);
  return names.length > 0 && notice("warn", `${what} of ${names.join(", ")} are missing.`);
}

/** Renders a live source's data with `render`, or shows why there is no data. Data that may be stale shows its time. */
export function loaded(source, render) {
  const { data, error, timeMs, options } = source;
  const isConnected = session.client.state === "connected";
  if (error?.code === "PermissionDenied") return state("lock", "You do not have permission to see this", sentence(error.message));
  if (data !== undefined) {
    const isOld = Boolean(error) && isConnected;
    return h(".loaded", { key: "loaded" },
      isOld && notice("warn", `This data is out of date: it is from ${clock(timeMs)}. ${sentence(error.message)}`),
      source.isSlowed && !isOld && h("p.note.age", "Not live: as of ", time(timeMs), " ",
        h("button.small", { onclick: () => source.refresh() }, "Refresh")),
      h(".content", { class: isOld && "old" }, render(data)));
  }
  if (error && options.isManual) return state("warn", "The node could not answer this", sentence(error.message));
  if (!isConnected) return state("warn", "Not loaded", "This data will appear when the node is reachable again.");
  if (error) return state("warn", "The node cannot answer this now", sentence(error.message), "The page keeps trying.");
  return h(".state.loading", { key: "loading", role: "status" }, h("span.spinner"), h("p", "Loading…"));
}

/**
 * A table, whose rows become small lists on a narrow screen. A column is `{title, cell(row), class}`. If it also has
 * `sort: {href, direction}`, its title is a link that sorts by it.
 */
export function table(columns, rows, keyOf) {
  const heading = ({ title, sort, hint, class: kind }) =>
    h("th", { scope: "col", class: kind, title: hint, "aria-sort": sort?.direction },
      sort ? h("a", { href: sort.href }, title, sort.direction && icon(sort.direction === "ascending" ? "up" : "down")) : title);
  const cells = (row) => columns.map((column) => h("td", { class: column.class, "data-title": column.title }, column.cell(row)));
  return h(".table", h("table", { class: columns.some((column) => column.sort) && "sortable" },
    h("thead", h("tr", columns.map(heading))),
    h("tbody", rows.map((row) => h("tr", { key: keyOf(row) }, cells(row))))));
}

/** A list of labelled values, from an object. Entries whose value is `false` are left out. */
export function facts(entries) {
  const shown = Object.entries(entries).filter(([, value]) => value !== false);
  return h("dl.facts", shown.map(([name, value]) => h("div", { key: name }, h("dt", name), h("dd", value))));
}

/** A search input. Pressing the `/` key focuses it. */
export function searchField(label, value, onChange) {
  return h("label.search", icon("search"),
    h("input", { type: "search", placeholder: label, "aria-label": label, value, spellcheck: "false", autocapitalize: "off",
      oninput: (event) => onChange(event.target.value) }),
    h("kbd", { "aria-hidden": true }, "/"));
}

/** A row of links, of which one is marked as selected. Each option is `[label, href, isChosen]`. */
export function choices(label, options) {
  return h("nav.choices", { "aria-label": label },
    options.map(([text, href, isChosen]) => h("a", { href, "aria-current": isChosen ? "true" : null }, text)));
}
