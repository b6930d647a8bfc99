// The dialog that edits a key and asks for confirmation. Each change is one transaction, which succeeds only if the key
// is still at the revision that the user saw.

import { compare, op } from "../coord.js";
import { ownerOf } from "../page/catalog.js";
import { h } from "../page/dom.js";
import { parseName, printable, sentence } from "../page/format.js";
import { redraw, refreshAll } from "../page/live.js";
import { notice } from "../page/parts.js";
import { linkToKey } from "../page/route.js";
import { ask, checked, session } from "../page/session.js";
import { diff } from "./diff.js";
import { OF_LOCK, isOfLock, ownedRefusal, revertRefusal } from "./refusals.js";
import { brokenJson, editorFor } from "./value.js";

const NOTHING = new Uint8Array();
const REVERT_REPORT = 99;
/**
 * The change in progress, or null. Its `pair` is the version of the key that the user saw, or null if there was none.
 * After a conflict, `pair` is the newer version, `base` is still the one that the change began with, and `conflict` says
 * what happened. Its `value` is the new value: null for a delete, and undefined while the user is still editing.
 */
let change = null;

export function create() {
  begin({ verb: "Create", name: "", editor: editorFor(NOTHING) });
}

export function edit(pair) {
  begin({ verb: "Save", key: pair.key, pair, editor: editorFor(pair.value) });
}

export function remove(pair) {
  begin({ verb: "Delete", key: pair.key, pair, value: null });
}

export function revert(key, pair, version) {
  begin({ verb: "Revert", key, pair, version, value: version.value });
}

function begin(chosen) {
  change = { pair: null, base: chosen.pair, conflict: "", problem: "", user: session.client.user, original: chosen.editor?.text, ...chosen };
  redraw();
}

/** Returns whether the user has typed something that is not saved. */
export function isEdited() {
  return Boolean(change && (change.name || change.editor?.text !== change.original));
}

/** Drops a change into which nothing was typed, so that its dialog does not follow the user to another key. */
export function dropUnlessEdited() {
  if (!isEdited()) change = null;
}

function end() {
  document.querySelector("dialog")?.close();
  redraw((change = null));
}

function leave(event) {
  event.preventDefault();
  if (isEdited()) redraw((change.isLeaving = true));
  else end();
}

/**
 * Reopens the dialog if it has unsaved edits. Browsers close a dialog on the second Escape, even if the page prevents
 * it.
 */
function onclose({ target }) {
  if (isEdited() && target.isConnected) target.showModal();
}

function discardQuestion() {
  return h("div", { key: "discard", role: "alert" }, notice("warn", "Your edit is not saved. Discard it?"),
    h(".actions",
      h("button.danger", { type: "button", onclick: (event) => event.detail > 1 || end() }, "Discard"),
      h("button.primary", { type: "button", mounted: (button) => button.focus(), onclick: keepEditing }, "Keep editing")));
}

function keepEditing() {
  document.querySelector("dialog textarea")?.focus();
  redraw((change.isLeaving = false));
}

function backToEditor() {
  if (change.isBusy) return;
  Object.assign(change, { value: undefined, problem: "" });
  // The user may now choose another name, to which the clash with an existing key does not apply.
  if (change.name !== undefined) Object.assign(change, { pair: null, conflict: "" });
  redraw();
}

export function changeDialog() {
  // A change holds a key's value, which the next user of this tab may have no right to see.
  if (session.client.user && session.client.user !== change?.user) change = null;
  if (!change) return null;
  const { verb, key, pair, base, editor, value, conflict, problem, isBusy } = change, isEditing = value === undefined;
  const broken = pair && value && brokenJson(pair.value, value);
  return h("dialog", { mounted: (dialog) => dialog.showModal(), oncancel: leave, onclose, "aria-labelledby": "change" },
    h("form", { onsubmit },
      h("h2", { id: "change" }, isEditing ? (base ? "Edit " : "New key") : `${verb} `, (base || !isEditing) && h("span.mono", printable(key)), !isEditing && "?"),
      isEditing ? fields() : diff(pair?.value ?? null, value),
      !isEditing && h("p.muted", pair ? `The change is made only if the key is still at revision ${pair.modRevision}.` : "The change is made only if the key does not exist.",
        pair?.lease > 0 && (value ? " It keeps its lease." : " The key has a lease, so deleting it may take a lock away from a client.")),
      h("div", { role: "alert" },
        conflict && notice("bad", conflict, isEditing
          ? " Your text does not include that change, which is shown below."
          : " Nothing was changed. The preview above shows what your change would do now."),
        !isEditing && value && base?.lease > 0 && !(pair?.lease > 0) && !isOfLock(base)
          && notice("warn", "The key had a lease, but is now saved without one. It will exist until it is deleted."),
        problem && notice("bad", problem),
        broken && notice("warn", `The current value is valid JSON, but the new value is not. ${sentence(broken)}`)),
      isEditing && conflict && diff(base.value, pair?.value ?? null),
      change.isLeaving ? discardQuestion() : h(".actions",
        h("button", { type: "button", onclick: leave, autofocus: !editor }, "Cancel"),
        editor && !isEditing && h("button", { type: "button", onclick: backToEditor }, "Back"),
        h("button.primary", { class: (value === null || broken || (conflict && !isEditing)) && "danger", "aria-disabled": Boolean(isBusy), onclick: once, onkeydown: once },
          isEditing ? "Review" : broken ? `${verb} anyway` : verb))));
}

/**
 * Ignores the second click of a double click, and a repeating Enter key. Either would confirm a change that the user
 * has not reviewed.
 */
function once(event) {
  if (event.detail > 1 || (event.repeat && event.key === "Enter")) event.preventDefault();
}

function fields() {
  const { editor, name } = change;
  return h(".fields",
    name !== undefined && h("label.field", "Key, in which \\\\ is a backslash and \\xff a byte",
      h("input.mono", { value: name, required: true, spellcheck: "false", oninput: (event) => (change.name = event.target.value) })),
    h("label.field", `Value, as ${editor.format}`,
      h("textarea.mono", { value: editor.text, rows: 12, spellcheck: "false", oninput: (event) => (editor.text = event.target.value) })));
}

async function onsubmit(event) {
  event.preventDefault();
  const mine = change;
  if (mine.isBusy || mine.isLeaving) return;
  Object.assign(mine, { problem: "", isBusy: true });
  redraw();
  try {
    if (mine.value === undefined) {
      if (mine.name !== undefined) mine.key = parseName(mine.name);
      mine.value = mine.editor.parse(mine.editor.text);
    } else if (await apply(mine)) {
      if (change === mine) end();
      if (mine.name !== undefined) location.hash = linkToKey(mine.key);
    }
  } catch (error) {
    mine.problem = error.kind === "OutcomeUnknown" ? "It is not known whether the change was made. Look at the key before you try again." : sentence(error.message);
  }
  mine.isBusy = false;
  redraw();
}

/**
 * Resolves to why a change may not be made, or to "". This is checked just before the write, because the key may have
 * got a lease, or its queue may have been created, since the dialog was opened.
 */
async function refusalOf({ key, pair, base, version, value }) {
  if (!value) return "";
  const owner = await checked(ownerOf(key));
  if (version) return revertRefusal(owner, pair, version);
  if (owner) return ownedRefusal(owner, "written", "coord put");
  // Without its lease, the key of a released lock would block etcd's clients for ever.
  return !pair && isOfLock(base) ? OF_LOCK : "";
}

/**
 * Runs the change as a transaction, and resolves to true on success. After a conflict, the dialog shows the diff
 * against the key's new version, and the user must confirm again to overwrite it.
 */
async function apply(mine) {
  const { key, pair, value } = mine;
  mine.problem = await refusalOf(mine);
  if (mine.problem || change !== mine) return false;
  const { succeeded, results, revision } = await checked(session.client.txn({
    compares: [compare(key, "modRevision", "=", pair?.modRevision ?? 0)],
    success: [value === null ? op.delete(key) : op.put(key, value, { keepLease: Boolean(pair) })],
    failure: [op.range(key)],
  }));
  refreshAll();
  // The node logs a transaction as a revert only if it is told so. A failed report must not look like a failed change.
  if (succeeded && mine.version) await ask(REVERT_REPORT, [key, key, 1, revision]).catch(console.warn);
  if (succeeded) return true;
  mine.pair = results[0].pairs[0] ?? null;
  const what = mine.pair ? `wrote this key at revision ${mine.pair.modRevision}` : "deleted this key";
  mine.conflict = mine.name !== undefined && !pair ? "This key already exists." : `Conflict: another client ${what} in the meantime.`;
  return false;
}
