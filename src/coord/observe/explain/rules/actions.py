"""Reports client actions, such as deletes and administrative commands, that no other finding covers.

An event is recognized as an action by its name, so a new kind of action needs no rule of its own.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from coord.observe.explain.event import Event, counted, level_of, listed, show_second
from coord.observe.explain.evidence import own_fields
from coord.observe.explain.keys import shell_word
from coord.observe.explain.logs import Finding, Logs, runs
from coord.observe.explain.rules.times import LOADED_S
from coord.types import program_of

AUDITED: Final = "client.change.made"
KEYS_DELETED: Final = "client.keys.deleted"
REPORTED: Final = "client.session.lost"
WHICH_ONE: Final = "'coord history KEY' shows at which revision a certain key has changed."
_NO_ACTIONS: Final = (AUDITED, REPORTED, "client.call.failed", "client.listener.opened", "client.order.given")
"""The info-level `client.*` events that are not reported as generic actions. All others are. An administrative request
is reported by its `client.order.ended` line, and not by `client.order.given`."""
_REPEATS_S: Final = 3_600.0
_REPEATS_JOINED_MIN: Final = 5
_PARTS_MAX: Final = 10
_ACTOR_FIELDS: Final = frozenset({"client", "user", "peer"})
_LOST_IN_REPLAY: Final = frozenset({"client", "peer", "ts", "seq", "term", "role"})
_MEMBER_ID: Final = re.compile(r"\b[0-9]{12,20}\b")
"""Matches a member id in decimal, which is how `client.order.*` lines log it. The report converts it to hexadecimal, as
all commands show it."""
_URL: Final = re.compile(r"'([^']*)'")
_EXPIRY_S_MAX: Final = 60.0
"""The `lease.holder.expired` line can be logged up to this long after the line about the deletion of that lease's
keys."""
_ASK: Final = "coord explain"
_OLD_REVERT: Final = re.compile(r"If that was a mistake, try 'coord revert --to \d+ (.*)'")
_ASK_HOW_TO_UNDO: Final = re.compile(r" ?If that was a mistake, ask the cluster with .* before the next compaction\.")
_DELETED_BY: Final = {"txn": " in a transaction", "revert": " by a revert", "import": " by an import"}


def is_action(event: str) -> bool:
    """Return whether an info-level event records a client's action.

    This goes by the prefix of the name, so that it also works for events that only a newer release knows.
    """
    return event.startswith("client.") and event not in _NO_ACTIONS


def without_replays(events: list[Event]) -> list[Event]:
    """Return the events without the duplicate action lines that a member logs when it replays its log.

    A member that has crashed may not know that it had already applied its last entries. It logs their actions again,
    but without the names and addresses of the clients, which it no longer knows.
    """
    seen = set()
    kept = []
    for event in events:
        if event.name == AUDITED or is_action(event.name):
            fields = str([field for field in event.line.items() if field[0] not in _LOST_IN_REPLAY])
            if fields in seen and not event.text("peer"):
                continue
            seen.add(fields)
        kept.append(event)
    return kept


def who_of(event: Event) -> str:
    """Describe the client of an event by its user, client name and address, as far as the event has them."""
    who = f"the user {event.text('user')}" if event.text("user") else "a client"
    if client := event.text("client"):
        who += f" ({client})"
    if peer := event.text("peer"):
        who += f" at {peer}"
    return who


def sentence_about(event: Event, did: str) -> str:
    """Return "<Client> <did>", capitalized, as the start of a sentence about the client of an event."""
    who = who_of(event)
    return f"{who[0].upper()}{who[1:]} {did}"


def _prefix_of(event: Event) -> str:
    """Return the key that a write deleted, or the common prefix of the keys if it deleted several."""
    return event.key("prefix", is_beginning=event.number("keys") > 1)


def deleted_keys(event: Event) -> str:
    """Return a phrase that says how many keys a write deleted, and which.

    The count is 0 if it was hidden from a user who may not read the whole range. The phrase then gives no number.
    """
    count = int(event.number("keys"))
    prefix = _prefix_of(event)
    if not count:
        return f"a range that includes {prefix}"
    if count == 1:
        return f"the key {prefix}"
    return f"{count:,} keys " + (f"with the prefix {prefix}" if prefix else "with no common prefix")


def deletion(event: Event) -> str:
    """Return a phrase, such as "deleted the key a", for what the client did in a `client.keys.deleted` event."""
    lease = event.text("lease")
    did = f"revoked the lease {lease}, which deleted" if lease else "deleted"
    return f"{did} {deleted_keys(event)}{_DELETED_BY.get(event.text('operation'), '')}"


def is_expiry(event: Event) -> bool:
    """Return whether a `client.keys.deleted` event was caused by a lease expiry, and not by a client."""
    return event.text("operation") == "lease_expire"


def holder_lines(logs: Logs, expiry: Event) -> list[Event]:
    """Return the `lease.holder.expired` events for the lease whose expiry deleted the keys in `expiry`."""
    near = logs.named("lease.holder.expired", since_s=expiry.at_s - LOADED_S, until_s=expiry.at_s + _EXPIRY_S_MAX)
    return [one for one in near if one.text("lease") == expiry.text("lease")]


def sentence_about_expiry(expiry: Event, holders: list[Event]) -> str:
    """Return the beginning of a sentence about the keys that have expired with a lease."""
    owner = f" of {who_of(holders[0])}" if holders and holders[0].text("peer") else ""
    return f"The lease {expiry.text('lease')}{owner} expired, which deleted {deleted_keys(expiry)}"


def revert_advice(event: Event) -> str:
    """Return advice on how to find out whether the write in `event` can be undone.

    The advice never suggests a revert directly. The logs have only some of the writes, so a revert based on them could
    undo later writes too. Only the store's history can show whether it is safe.
    """
    if event.text("lease") or event.text("operation").startswith("lease"):
        return "Check whether that client meant to end all keys of the lease."
    keys = event.texts("keys")
    prefix = keys[0] if len(keys) == 1 else _prefix_of(event)
    command = f"{_ASK} --prefix {shell_word(prefix, 'PREFIX')}"
    return f"If that was a mistake, ask the cluster with '{command}' how to undo it, before the next compaction."


def without_revert(advice: str) -> str:
    """Replace the `coord revert` suggestion in the advice of a node before 0.9 with a `coord explain` command.

    That revert was based on the logs alone, so it could undo later writes that the logs lack.
    """
    return _OLD_REVERT.sub(f"If that was a mistake, ask the cluster with '{_ASK} --prefix \\1' how to undo it,", advice)


def without_asking(advice: str) -> str:
    """Remove the suggestion to ask `coord explain` how to undo a write from `advice`.

    This is for reports that have consulted the store's history, and so already offer every revert that is safe.
    """
    return _ASK_HOW_TO_UNDO.sub("", advice).strip()


def outside_namespace(advice: str) -> str:
    """Add `--namespace=` to the command in `advice`, for a user who has a namespace configured.

    The logs have full keys, so the user's namespace must not be prepended to them again.
    """
    return advice.replace(f"'{_ASK} --prefix", f"'{_ASK} --namespace= --prefix")


def other_actions(logs: Logs) -> Iterator[Finding]:
    """Yield `keys_deleted`, `keys_changed` and `action` findings for actions that no other finding covers.

    Ordinary audited writes reach this rule only if they match the user's question.
    """
    told = {event for finding in logs.findings for event in finding.events}
    left = [event for event in logs.events if event not in told and not level_of(event.name, event.line)]
    deletes = {event.number("revision") for event in logs.named(KEYS_DELETED)}
    audited = [one for one in left if one.name == AUDITED and one.number("revision") not in deletes]
    return changes_of(logs, [*audited, *(one for one in left if is_action(one.name))])


def changes_of(logs: Logs, actions: list[Event]) -> Iterator[Finding]:
    """Yield findings for client actions, merging those that one program repeats under the same prefix."""
    alike: dict[tuple[str, ...], list[Event]] = defaultdict(list)
    for event in actions:
        place = event.text("prefix").partition("/")[0]
        if event.name == AUDITED and event.text("operation") != "put":
            # Group audited writes other than puts by their exact keys, and not by prefix. Each group is reported as one
            # action, and the delete of one key must not hide the delete of another.
            place = str(event.texts("keys"))
        actor = event.text("user"), program_of(event.text("client")), event.host
        alike[event.name, event.text("operation"), event.text("outcome"), place, *actor].append(event)
    for events in alike.values():
        for run in runs(events, _REPEATS_S, by_node=False):
            for part in told_together(run):
                yield _change(logs, part)


def told_together(run: list[Event]) -> list[list[Event]]:
    """Split a burst of one client's actions into the groups that are each reported as one finding.

    A finding describes only one action of its group, so only frequent repeats on the same range stay together. The
    delete of `prod/cache/` must not hide that of `prod/config/`, and two deletes of one prefix need two reverts. If the
    split would give too many groups, the burst is kept whole.
    """
    by_range: dict[str, list[Event]] = defaultdict(list)
    for event in run:
        by_range[event.text("start")].append(event)
    frequent = {start: events for start, events in by_range.items() if len(events) >= _REPEATS_JOINED_MIN}
    rest = [event for event in run if event.text("start") not in frequent]
    parts = [*frequent.values(), *([event] for event in rest)]
    return parts if len(parts) <= _PARTS_MAX else [run]


def _change(logs: Logs, run: list[Event]) -> Finding:
    event = run[-1]
    kind = "action"
    advice = ""
    which = "last"
    holders: list[Event] = []
    if event.name == KEYS_DELETED:
        event = max(reversed(run), key=lambda one: one.number("keys"))
        kind = "keys_deleted"
        which = "largest"
        if is_expiry(event):
            holders = holder_lines(logs, event)[:1]
            cause = sentence_about_expiry(event, holders)
            advice = "If these keys were not meant to expire, their program has to renew the lease."
        else:
            cause = sentence_about(event, deletion(event))
            advice = revert_advice(event)
        cause += f" (revision {int(event.number('revision'))})."
    elif event.name == AUDITED:
        kind = "keys_changed"
        did = f"changed {listed(event.texts('keys'))} by {event.text('operation')}"
        cause = sentence_about(event, f"{did} (revision {int(event.number('revision'))}).")
        advice = revert_advice(event)
    else:
        cause = sentence_about(event, f"{_did(logs, event)}.")
    if len(run) > 1:
        cause += f" It was the {which} of {counted(len(run), 'such action')}, at {show_second(event.at_s)}."
        if advice:
            advice += f" {WHICH_ONE}"
    return Finding(
        kind=kind,
        node=None,
        began_s=run[0].at_s,
        ended_s=run[-1].at_s,
        cause=cause,
        advice=advice,
        events=[*run, *holders],
        is_change=True,
    )


def _did(logs: Logs, event: Event) -> str:
    """Return a phrase for what the client did, built from the event's name and fields.

    Names have the form `area.subject.verb`, so `client.history.compacted` becomes "compacted the history".
    """
    *subject, verb = event.name.split(".")[1:]
    did = f"{verb} the {' '.join(subject)}"
    if event.name == "client.order.ended":
        return f"asked for {_order(event.text('operation'), event.texts('asked'))}: {event.text('outcome')}"
    if event.name == "client.connection.ended":
        did = "was disconnected"
    false_flags = {name for name, value in event.line.items() if value is False}
    fields = own_fields(logs, event, _ACTOR_FIELDS | false_flags)
    return f"{did} ({fields})" if fields else did


def _order(operation: str, asked: list[str]) -> str:
    """Return a phrase for what an administrative request, such as `member_add`, asked for.

    The log line has the arguments as they were on the wire. There, 0 leaves the choice to the cluster, and flags and
    fingerprints have no names, so printing them unchanged would mislead the reader.
    """
    match operation, asked:
        case "cluster_version", ["0"]:
            return "the newest cluster version that all members know"
        case "cluster_version", [version]:
            return f"cluster version {version}"
        case "move_leader", ["0"]:
            return "another leader"
        case "snapshot", _:
            return "a backup"
        case "member_add", [urls, *is_learner]:
            return f"a new {'learner' if is_learner == ['True'] else 'member'} at {listed(_URL.findall(urls))}"
        case "member_update", [member, urls]:
            return f"new peer URLs of the member {_in_hexadecimal(member)} ({listed(_URL.findall(urls))})"
        case "member_key", [member, *_]:
            return f"a change of the key of the member {_in_hexadecimal(member)}"
    return " ".join([operation, *map(_in_hexadecimal, asked)])


def _in_hexadecimal(members: str) -> str:
    return _MEMBER_ID.sub(lambda found: f"{int(found[0]):x}", members)
