"""Matches the deletes and overwrites in the store's history with the log lines that explain them. Pure.

A log line matches such a write (an `End`) only if it has the same revision, or reports the end of the key's lease. It
is not enough that a logged range delete covers the key, because the key may have been written and deleted again since.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from math import inf
from typing import Any, Final

from attrs import define, evolve, field, frozen

from coord.helpers.printable import printable
from coord.observe.explain.event import parse_time, span
from coord.observe.explain.incident import Incident
from coord.observe.explain.questions import ABOUT_LEASES, ABOUT_NAMES, NAMESPACE_HINT, Question, is_short_stall
from coord.observe.explain.rules.actions import without_asking
from coord.observe.explain.rules.holders import CHECK_CLIENT, KINDS, LOCK_DELETED, TAKEN
from coord.tools.blame.ends import End, Verdict, recipe_of
from coord.tools.blame.own_releases import Releases, names_another
from coord.tools.blame.search import Found
from coord.tools.blame.sentences import Wording

_TTL_S_ASSUMED: Final = 10.0
"""The TTL to assume for an ended lease if neither the logs nor a current holder give one. The history has no TTLs."""
_SAME_TIME_S: Final = 3.0
_RANGE_KINDS: Final = ("keys_deleted", "keys_changed", "large_delete")
_ACTION: Final = "action"
"""The incident kind for a logged action by which no holder lost anything, such as deleting a waiter's key."""


@frozen
class Logged:
    """The incidents from the logs: about the queried key, lock or service, about its leases, and cluster faults."""

    of_name: Sequence[Incident]
    of_leases: Sequence[Incident] = ()
    faults: Sequence[Incident] = ()


@define
class Answer:
    """The result of `coord explain` for a key, lock or service.

    `incidents` lists the losses, the deletes of keys without a lease that are still missing, and the cluster faults
    shortly before a leased key ended. `changes` lists harmless writes, such as a holder's own release. `unseen` has
    notes on the limits of the search.
    """

    incidents: list[Incident] = field(factory=list)
    changes: list[Incident] = field(factory=list)
    unseen: list[str] = field(factory=list)


def leases_of(found: Found) -> frozenset[str]:
    """Return the ids of the leases whose expiry or revocation may have deleted the keys, in hex as in the logs."""
    return frozenset(f"{end.main.pair.lease:x}" for end in found.ends if end.may_end_lease)


def answer(words: Wording, logs: Logged, cluster: str) -> Answer:
    """Build the answer: each reported write with its logged reason, nearby faults, and incidents only the logs have."""
    found = words.found
    result = Answer(unseen=list(words.extent()))
    releases = Releases(found.all_ends, [*logs.of_name, *logs.of_leases])
    of_name = list(releases.taken_out_of(logs.of_name))
    logged = [*of_name, *releases.taken_out_of(logs.of_leases)]
    told: list[Incident] = []
    near: dict[int, Incident] = {}
    for stored in found.ends:
        reasons = [one for one in logged if any(_belongs_to(line, stored) for line in one.evidence)]
        reason = min(reasons, key=lambda one: one.kind not in KINDS, default=None)
        # The log analysis merges repeated events into one incident. Show that incident only once, with the newest write
        # that it matches.
        news = None if reason in told else reason
        told += reasons
        is_named = reason is not None and reason.kind in KINDS and reason in of_name
        end = _corrected(words, stored, reason, is_named=is_named)
        is_missing = _is_plain(words, end) and any(one.is_deleted and one.is_last for one in end.holdings)
        is_incident = end.main.is_loss or is_missing
        (result.incidents if is_incident else result.changes).append(_incident(words, end, news, is_named, cluster))
        if end.main.pair.lease and end.time_ms and not end.main.is_waiter:
            for fault, said in _coincidences(found, end, reason, logs.faults):
                near.setdefault(id(fault), evolve(fault, summary=f"{fault.summary} {said}"))
    left = [one for one in of_name if one not in told and _still_counts(one, found)]
    if not (found.ends or found.holders or left):
        hint = "" if words.namespace else f" {NAMESPACE_HINT}"
        result.unseen.append(f"Neither the history nor the logs have such a {words.subject.about} in that time.{hint}")
    causes = {(one.kind, one.node, one.began_s) for one in left}
    question = Question(words.subject.about, os.fsdecode(words.namespace + words.subject.name))
    for one in map(question.with_doubt, left):
        advice = "" if one.kind in _RANGE_KINDS else without_asking(one.advice)
        (result.changes if one.kind == _ACTION else result.incidents).append(evolve(one, advice=advice))
    result.incidents += [one for one in near.values() if (one.kind, one.node, one.began_s) not in causes]
    for incidents in (result.incidents, result.changes):
        incidents.reverse()  # the sort is stable, so writes in the same second stay in revision order
        incidents.sort(key=lambda one: one.began_s)
    return result


def _belongs_to(line: Mapping[str, Any], end: End) -> bool:
    if line.get("event") in ABOUT_NAMES and line.get("revision"):
        return bool(line["revision"] == end.revision)
    if line.get("event") not in ABOUT_LEASES or not end.may_end_lease:
        return False
    # If the author of the delete is unknown, the holder may have released the key cleanly long before its lease ended.
    # In that case the log line must also be close in time.
    is_near = abs((parse_time(line.get("at")) or 0) - (end.time_ms or 0) / 1000) <= _SAME_TIME_S
    return line.get("lease") == f"{end.main.pair.lease:x}" and (end.author is not None or is_near)


def _still_counts(logged: Incident, found: Found) -> bool:
    """Return whether to show an incident from the logs that matches none of the writes reported from the history.

    A logged bulk delete, bulk change or harmless action is shown only if it is older than the searched history. If a
    single key was queried, it is also omitted when the history has writes to report for that key.
    """
    if logged.kind not in (*_RANGE_KINDS, _ACTION):
        return True
    is_unsearched = all(line.get("revision", 0) <= found.searched_after for line in logged.evidence)
    return is_unsearched and not (found.is_one_key and found.ends)


def _corrected(words: Wording, end: End, reason: Incident | None, *, is_named: bool) -> End:
    """Return `end`, corrected by what the logs say about whether its key was a holder's or a waiter's.

    The node that logged the event is trusted over the history, because it knew the client ids and the number of permits
    of a semaphore.
    """
    main = end.main
    recipe = recipe_of(main.pair)
    if reason is None or recipe is None:
        return end
    name = words.key(recipe.name)
    lease = f"{main.pair.lease:x}"
    if any(line.get("lease") == lease and name in (line.get("awaited") or ()) for line in reason.evidence):
        better = evolve(main, is_waiter=True)
    elif is_named:
        better = evolve(main, is_waiter=False, is_logged_loss=True)
    else:
        return end
    return evolve(end, holdings=[better if one is main else one for one in end.holdings])


def _is_plain(words: Wording, end: End) -> bool:
    return not end.main.pair.lease and words.subject.about == "key"


def _kind_of(words: Wording, end: End) -> str:
    main = end.main
    about = words.subject.about
    if _is_plain(words, end) or main.is_overwrite:
        return "keys_deleted" if main.is_deleted else "keys_changed"
    if not main.is_loss:
        return "holding_ended"
    if recipe := recipe_of(main.pair):
        about = "service" if recipe.is_service else "lock"
    return f"{about}_lost"


def _incident(words: Wording, end: End, reason: Incident | None, is_named: bool, cluster: str) -> Incident:
    main = end.main
    logged = reason.summary if reason else ""
    tells_write = f"(revision {end.revision})" in logged
    is_logged_loss = reason is not None and reason.kind in KINDS and main.is_loss
    evidence = reason.evidence if reason else ()
    lines = [line for line in evidence if line.get("lease") == f"{main.pair.lease:x}"]
    taken = {(line["event"], line.get("lease")) for line in evidence if line.get("event") in TAKEN}
    is_lent = main.holder is not None and any(names_another(line, main.holder) for line in lines)
    if is_logged_loss and is_lent:
        # One client was granted the lease and another wrote this key with it, so the summary from the logs names the
        # wrong client as the key's holder. Append that summary only if the lease expired, and not if a client revoked
        # it or deleted the key.
        of_lease = "" if taken else f"The lease was granted to another client, which the logs name: {logged}"
        sentences = [words.act(end), words.whose(end), of_lease]
    elif is_named and is_logged_loss and tells_write:
        sentences = [logged]
    elif is_named and is_logged_loss:
        tells_revoke = len(taken) == 1 and all(event != LOCK_DELETED for event, _ in taken)
        sentences = [logged, words.effect(end) if tells_revoke else words.act(end)]
    elif tells_write and reason is not None and reason.kind in _RANGE_KINDS:
        sentences = [logged, words.included(end, logged), words.whose(end)]
    else:
        sentences = [words.act(end), words.whose(end), logged if is_logged_loss else ""]
    if reason and not recipe_of(main.pair) and any(line.get("was_renewed") is False for line in reason.evidence):
        sentences.append("The leader had never renewed that lease, so the expiry may have been planned.")
    advice = ""
    if reason is not None and is_logged_loss:
        advice = without_asking(reason.advice)
    elif main.is_loss and main.pair.lease:
        advice = CHECK_CLIENT if main.verdict is Verdict.EXPIRED else "Check whether the holder has noticed."
    ended_s = (end.time_ms or 0) / 1000
    times = (reason.began_s, reason.ended_s) if reason and (is_logged_loss or not ended_s) else (ended_s, ended_s)
    return Incident(
        _kind_of(words, end),
        reason.node if reason else None,
        *times,
        printable(" ".join(filter(None, sentences))) + ("" if times[0] else " The store has no time for that write."),
        f"{advice} {words.revert(end)}".strip(),
        evidence,
        cluster,
        (times,),
    )


def _coincidences(
    found: Found, end: End, reason: Incident | None, faults: Sequence[Incident]
) -> Iterator[tuple[Incident, str]]:
    """Yield the cluster faults within one lease TTL before the write `end`, each with a sentence that says so.

    Short stalls are left out.
    """
    logged = [line["ttl_s"] for line in (reason.evidence if reason else ()) if type(line.get("ttl_s")) is int]
    ttl_s = max(logged or [one.ttl_s for one in found.holders if one.ttl_s] or [_TTL_S_ASSUMED])
    ended_s = (end.time_ms or 0) / 1000
    for fault in faults:
        is_near = any(
            began_s <= ended_s + 1 and (inf if until_s is None else until_s) >= ended_s - ttl_s
            for began_s, until_s in fault.intervals
        )
        if is_near and not is_short_stall(fault.kind, fault.intervals):
            yield fault, f"This fault lies within {span(ttl_s)} before revision {end.revision}, maybe by coincidence."
