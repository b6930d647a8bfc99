"""Reports client actions, such as deletes and administrative commands, that no other finding covers.

An event is recognized as an action by its name, so a new kind of action needs no rule of its own.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

from attrs import evolve

from coord.explain.event import Event, level_of, listed, show_second
from coord.explain.evidence import own_fields
from coord.explain.facts import Actor, Facts, How, Loss
from coord.explain.logs import Finding, Logs, runs
from coord.explain.rules.times import LOADED_S
from coord.observe.event_spec import LIST_ITEMS_SHOWN

AUDITED: Final = "client.change.made"
KEYS_DELETED: Final = "client.keys.deleted"
REVERTED: Final = "client.keys.reverted"
_ABOUT_KEYS: Final = (KEYS_DELETED, REVERTED, AUDITED)
REPORTED: Final = "client.session.lost"
_NO_ACTIONS: Final = (AUDITED, REPORTED, "client.call.failed", "client.listener.opened", "client.order.given")
"""The info-level `client.*` events that are not reported as generic actions. All others are. An administrative request
is reported by its `client.order.ended` line, and not by `client.order.given`."""
_REPEATS_S: Final = 3_600.0
_RANGES_MAX: Final = 10
"""One entry names at most this many different ranges."""
_SUBJECT_FIELDS: Final = ("prefix", "users", "of_role", "keys", "asked")
_ACTOR_FIELDS: Final = frozenset({"client", "user", "peer"})
_MEMBER_ID: Final = re.compile(r"\b[0-9]{12,20}\b")
"""Matches a member id in decimal, which is how `client.order.*` lines log it. The report converts it to hexadecimal, as
all commands show it."""
_URL: Final = re.compile(r"'([^']*)'")
_EXPIRY_S_MAX: Final = 60.0
"""The `lease.holder.expired` line can be logged up to this long after the line about the deletion of that lease's
keys."""


def is_action(event: str) -> bool:
    """Return whether an info-level event records a client's action.

    This goes by the prefix of the name, so that it also works for events that only a newer release knows.
    """
    return event.startswith("client.") and event not in _NO_ACTIONS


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


def is_expiry(event: Event) -> bool:
    """Return whether a `client.keys.deleted` event was caused by a lease expiry, and not by a client."""
    return event.text("operation") == "lease_expire"


def holder_lines(logs: Logs, expiry: Event) -> list[Event]:
    """Return the `lease.holder.expired` events for the lease whose expiry deleted the keys in `expiry`."""
    near = logs.named("lease.holder.expired", since_s=expiry.at_s - LOADED_S, until_s=expiry.at_s + _EXPIRY_S_MAX)
    return [one for one in near if one.text("lease") == expiry.text("lease")]


def was_renewed(expiry: Event) -> bool | None:
    """Return whether the leader had ever renewed an expired lease, or None if its line does not say."""
    value = expiry.line.get("was_renewed")
    return value if isinstance(value, bool) else None


def loss_of_keys(logs: Logs, event: Event) -> Loss:
    """Return the facts in a line about deleted or reverted keys, or in a line of the audit log."""
    revision = int(event.number("revision"))
    write = Loss(
        how=How.CHANGE, at_s=event.at_s, author=Actor.of(event), operation=event.text("operation"), revision=revision
    )
    if event.name == AUDITED:
        names = event.texts("keys")
        if len(names) <= LIST_ITEMS_SHOWN:
            return evolve(write, key=listed(names))
        # The last item of a list that the node has cut short is no key.
        return evolve(write, key=f"{names[0]} and at least {len(set(names[:-1])) - 1} more")
    keys = int(event.number("keys"))
    prefix = event.key("prefix", is_beginning=keys > 1)
    if event.name == REVERTED:
        which = f"{keys:,} keys with the prefix {prefix}" if prefix else f"{keys:,} keys"
        return evolve(write, operation="revert", key=which if keys > 1 else f"the key {prefix}" if keys else "keys")
    write = evolve(write, keys=keys, prefix=prefix, lease=event.text("lease"), last_revision=max(revision - 1, 0))
    write = write.after_compaction(logs.compact_revision)
    if not is_expiry(event):
        return evolve(write, how=How.REVOKE if write.lease else How.DELETE)
    lines = holder_lines(logs, event)
    holder = next((Actor.of(one) for one in lines if one.text("peer")), None)
    write = evolve(write, was_renewed=was_renewed(lines[0]) if lines else None)
    return evolve(write, how=How.EXPIRY, author=None, holder=holder, role="holder" if holder else "")


def finding_about_keys(logs: Logs, kind: str, run: list[Event]) -> Finding:
    """Return the finding for one client's repeated deletes, or its repeated writes in the audit log."""
    holders = [line for event in run if is_expiry(event) for line in holder_lines(logs, event)[:1]]
    facts = Facts(losses=tuple(loss_of_keys(logs, event) for event in run))
    return Finding.of(kind, facts, [*run, *holders], run[0].at_s)


def other_actions(logs: Logs) -> Iterator[Finding]:
    """Yield `keys_deleted`, `keys_changed` and `action` findings for actions that no other finding covers.

    Ordinary audited writes reach this rule only if they match the user's question.
    """
    told = {event for finding in logs.findings for event in finding.events}
    left = [event for event in logs.events if event not in told and not level_of(event.name, event.line)]
    deletes = {event.number("revision") for event in logs.named(KEYS_DELETED, REVERTED)}
    audited = [one for one in left if one.name == AUDITED and one.number("revision") not in deletes]
    return changes_of(logs, [*audited, *(one for one in left if is_action(one.name))])


def changes_of(logs: Logs, actions: list[Event]) -> Iterator[Finding]:
    """Yield a finding for each burst of repeats among these actions of clients."""
    for run in repeats(actions):
        if run[0].name in _ABOUT_KEYS:
            kind = "keys_deleted" if run[0].name == KEYS_DELETED else "keys_changed"
            yield evolve(finding_about_keys(logs, kind, run), is_change=True)
        else:
            yield _action(logs, run)


def repeats(actions: Iterable[Event]) -> Iterator[list[Event]]:
    """Group actions into bursts in which one program repeats one operation.

    An entry names only some ranges. So a burst with more is split by the first part of their keys, or else the routine
    deletes below `tmp/` could hide the one delete of `config/`.
    """
    alike: dict[tuple[object, ...], list[Event]] = defaultdict(list)
    for event in actions:
        # The entry for an action that is not about keys describes only its last event, so the subjects must match.
        subject = None if event.name in _ABOUT_KEYS else [event.line.get(name) for name in _SUBJECT_FIELDS]
        operation = event.name, event.text("operation"), event.text("outcome"), str(subject)
        alike[operation, Actor.of(event).program].append(event)
    for events in alike.values():
        for run in runs(events, _REPEATS_S, by_node=False):
            ranges = {event: event.text("prefix") or "".join(event.texts("keys")[:1]) for event in run}
            is_split = len(set(ranges.values())) > _RANGES_MAX
            parts: dict[str, list[Event]] = defaultdict(list)
            for event, start in ranges.items():
                parts[start.partition("/")[0] if is_split else ""].append(event)
            yield from parts.values() if len(parts) <= _RANGES_MAX else [run]


def _action(logs: Logs, run: list[Event]) -> Finding:
    last = run[-1]
    cause = sentence_about(last, f"{_did(logs, last)}.")
    if len(run) > 1:
        cause += f" That happened at least {len(run)} times up to {show_second(last.at_s)}."
    return Finding(
        kind="action",
        node=None,
        began_s=run[0].at_s,
        ended_s=last.at_s,
        cause=cause,
        advice="",
        events=run,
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
            return "the newest cluster version that all members support"
        case "cluster_version", [version]:
            return f"cluster version {version}"
        case "move_leader", ["0"]:
            return "a change of leader"
        case "snapshot", _:
            return "a backup"
        case "member_add", [urls, *is_learner]:
            return f"a new {'learner' if is_learner == ['True'] else 'member'} at {listed(_URL.findall(urls))}"
        case "member_update", [member, urls]:
            return f"new peer URLs for the member {_in_hexadecimal(member)} ({listed(_URL.findall(urls))})"
        case "member_key", [member, *_]:
            return f"a change of the key of the member {_in_hexadecimal(member)}"
    return " ".join([operation, *map(_in_hexadecimal, asked)])


def _in_hexadecimal(members: str) -> str:
    return _MEMBER_ID.sub(lambda found: f"{int(found[0]):x}", members)
