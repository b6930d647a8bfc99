"""Matches the deletes and overwrites in the store's history with what the logs record about them. Pure.

Both fill in the same `Facts`. A loss in the logs matches such a write (an `End`) only if it has the same revision, or
is the end of the key's lease. It is not enough that a logged range delete covers the key, because the key may have been
written and deleted again since.
"""

from __future__ import annotations

import os
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from math import inf
from typing import Final

from attrs import define, evolve, field, frozen

from coord.cli.commands.monitoring.explain.key_history.ends import End, Holding, Verdict, recipe_of
from coord.cli.commands.monitoring.explain.key_history.periods import actor_of, how_of
from coord.cli.commands.monitoring.explain.key_history.search import Found
from coord.cli.commands.monitoring.explain.key_history.sentences import Wording
from coord.explain.fact_wording import advice_of, is_claim, summary_of
from coord.explain.facts import Actor, Cause, Facts, How, Loss
from coord.explain.incident import Incident
from coord.explain.questions import NAMESPACE_HINT, Question, is_short_stall
from coord.explain.rules.holders import KINDS
from coord.mvcc.locks.lock_rules import is_user_agent
from coord.text.durations import span
from coord.types import host_of

_TTL_S_ASSUMED: Final = 10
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
    shortly before a leased key ended. `changes` lists harmless writes, such as a clean release. `unseen` has notes on
    the limits of the search.
    """

    incidents: list[Incident] = field(factory=list)
    changes: list[Incident] = field(factory=list)
    unseen: list[str] = field(factory=list)


@define
class _Entry:
    """The losses that one entry of the answer will state. `logged` is the incident that has their cause, if any."""

    kind: str
    is_incident: bool
    logged: Incident | None
    losses: list[Loss] = field(factory=list)
    omitted: int = 0


def leases_of(found: Found) -> frozenset[str]:
    """Return the ids of the leases whose expiry or revocation may have deleted the keys, in hex as in the logs."""
    return frozenset(f"{end.main.pair.lease:x}" for end in found.ends if end.may_end_lease)


def answer(words: Wording, logs: Logged, cluster: str) -> Answer:
    """Build the answer: each reported write with its logged reason, nearby faults, and incidents only the logs have."""
    found = words.found
    result = Answer(unseen=list(words.extent()))
    of_name = [kept for one in logs.of_name if (kept := _without_releases(one, found))]
    logged = [*of_name, *(kept for one in logs.of_leases if (kept := _without_releases(one, found)))]
    logged.sort(key=lambda one: one.kind not in KINDS)
    entries: dict[object, _Entry] = {}
    told: set[Loss] = set()
    near: dict[int, Incident] = {}
    for stored in reversed(found.ends):
        matches = [(one, loss) for one in logged for loss in _losses(one) if _belongs_to(loss, stored)]
        told.update(loss for _, loss in matches)
        end = evolve(stored, holdings=[_corrected(words, one, matches) for one in stored.holdings])
        _add(entries, words, end, [loss for _, loss in matches], matches[0][0] if matches else None)
        if end.main.pair.lease and end.time_ms and not end.main.is_waiter:
            near |= _coincidences(found, end, [loss.ttl_s for _, loss in matches if loss.ttl_s], logs.faults)
    _count_omitted(entries, words)
    # The history no longer has the releases from before the compaction, so their lines stand in for it.
    for one in logs.of_name:
        for loss in _losses(one) if one.kind in KINDS else ():
            if 0 < loss.revision <= found.searched_after and _is_release(loss, found):
                entry = entries.setdefault(id(one), _Entry("holding_ended", is_incident=False, logged=None))
                entry.losses.append(evolve(loss, is_lost=False).after_compaction(found.compact_revision))
    left = []
    for one in of_name:
        losses = [
            loss.after_compaction(found.compact_revision)
            for loss in _losses(one)
            if loss not in told and _still_counts(one.kind, loss.revision, found)
        ]
        if shared := next((entry for entry in entries.values() if entry.logged is one and one.kind in KINDS), None):
            shared.losses += losses
        elif one.facts is not None and losses:
            left.append(_with_only(one, evolve(one.facts, losses=tuple(losses))))
        elif one.facts is None and all(_still_counts(one.kind, at.get("revision", 0), found) for at in one.evidence):
            left.append(one)
    if not (entries or found.has_keys or found.job or found.queue or left or found.why_not_then):
        hint = "" if words.namespace else f" {NAMESPACE_HINT}"
        result.unseen.append(f"The search of the history and the logs found nothing for that name and time.{hint}")
    for entry in entries.values():
        (result.incidents if entry.is_incident else result.changes).append(_incident(entry, cluster))
    causes = {(one.kind, one.node, one.began_s) for one in left}
    question = Question(words.subject.about, os.fsdecode(words.namespace + words.subject.name))
    for one in map(question.with_doubt, left):
        (result.changes if one.kind == _ACTION else result.incidents).append(one)
    result.incidents += [one for one in near.values() if (one.kind, one.node, one.began_s) not in causes]
    for incidents in (result.incidents, result.changes):
        incidents.sort(key=lambda one: one.began_s)  # the sort is stable, so writes in one second stay in their order
    return result


# -- what the logs have


def _losses(logged: Incident) -> tuple[Loss, ...]:
    return logged.facts.losses if logged.facts else ()


def _belongs_to(loss: Loss, end: End) -> bool:
    if loss.revision:
        # A transaction can delete some keys and overwrite others. The line about its deletes says nothing of its puts.
        return loss.revision == end.revision and (end.main.is_deleted or loss.how != How.DELETE)
    # If the author of the delete is unknown, the holder may have released the key cleanly long before its lease ended.
    # In that case the log line must also be close in time.
    is_near = end.author is not None or abs(loss.at_s - (end.time_ms or 0) / 1000) <= _SAME_TIME_S
    return end.may_end_lease and loss.lease == f"{end.main.pair.lease:x}" and is_near


def _still_counts(kind: str, revision: int, found: Found) -> bool:
    """Return whether to show a write from the logs that matches none of the writes reported from the history.

    A logged bulk delete, bulk change or harmless action is shown only if it is older than the searched history. If a
    single key was queried, it is also omitted when the history has writes to report for that key.
    """
    is_unsearched = revision <= found.searched_after and not (found.is_one_key and found.ends)
    return kind not in (*_RANGE_KINDS, _ACTION) or is_unsearched


def _without_releases(logged: Incident, found: Found) -> Incident | None:
    """Return an incident without its losses that were clean releases, or None if it has no others."""
    if logged.facts is None or logged.kind not in KINDS:
        return logged
    kept = tuple(one for one in logged.facts.losses if not _is_release(one, found))
    if len(kept) in (0, len(logged.facts.losses)):
        return logged if kept else None
    # The losses that a node has left out may have been releases too, so they no longer count.
    return _with_only(logged, evolve(logged.facts, losses=kept, omitted=0))


def _with_only(logged: Incident, facts: Facts) -> Incident:
    """Return an incident with `facts`, which have some of its losses, and with the times of those."""
    if (times := _times(logged, facts)) != (logged.began_s, logged.ended_s):
        logged = evolve(logged, began_s=times[0], ended_s=times[1], intervals=(times,))
    return logged.with_facts(facts)


def _times(logged: Incident, facts: Facts) -> tuple[float, float | None]:
    """Return the period of an entry. Expiries begin when the renewals stopped, which only the logs know."""
    has_all = {one.at_s for one in facts.losses} == {one.at_s for one in _losses(logged)}
    if has_all or facts.cause or facts.omitted:
        return logged.began_s, logged.ended_s
    return facts.losses[0].at_s, facts.losses[-1].at_s


def _is_release(loss: Loss, found: Found) -> bool:
    """Return whether a node has logged a loss only because it could not tell that the holder made the write.

    A node takes the client that was granted a lease for the holder, and it distrusts each write of several keys by a
    client without an id. The history knows who wrote the key.
    """
    if loss.how not in (How.DELETE, How.REVOKE) or loss.is_swept:
        return False
    ends = (end for end in found.all_ends if end.revision == loss.revision or (not loss.revision and end.may_end_lease))
    verdicts = (one.verdict for end in ends for one in end.holdings if f"{one.pair.lease:x}" == loss.lease)
    if (verdict := next(verdicts, Verdict.UNKNOWN)) is Verdict.OTHER:
        return False
    if _is_alike(loss.author or Actor(), loss.holder or Actor()):
        # Outside a transaction, a node logs the write of a client that looks like the holder only if their ids differ.
        return loss.operation == "txn" and not loss.is_other_client
    return verdict is not Verdict.UNKNOWN


def _is_alike(author: Actor, holder: Actor) -> bool:
    has_name = holder.name == author.name or (is_user_agent(holder.name) and is_user_agent(author.name))
    return has_name and host_of(holder.address) == host_of(author.address) and holder.user in ("", author.user)


# -- the history and the logs together


def _corrected(words: Wording, holding: Holding, matches: list[tuple[Incident, Loss]]) -> Holding:
    """Return `holding`, corrected by what the logs say about whether its key was a holder's or a waiter's.

    The node that logged the event is trusted over the history, because it knew the client ids and the number of permits
    of a semaphore.
    """
    if (recipe := recipe_of(holding.pair)) is None:
        return holding
    name = words.key(recipe.name)
    losses = [loss for _, loss in matches if loss.lease == f"{holding.pair.lease:x}"]
    if any(name in loss.awaited for loss in losses):
        return evolve(holding, is_waiter=True, waited_until=0, is_wait_certain=True)
    if any(name in (*loss.locks, *loss.services) for loss in losses):
        return evolve(holding, is_waiter=False, verdict=Verdict.OTHER)
    return holding


def _kind_of(words: Wording, end: End) -> tuple[str, bool]:
    """Return the kind of the entry for a write, and whether that entry is an incident."""
    main = end.main
    is_plain = not main.pair.lease and words.subject.about == "key"
    if is_plain or main.is_overwrite:
        kind = "keys_deleted" if main.is_deleted else "keys_changed"
    elif recipe := recipe_of(main.pair):
        kind = ("service_lost" if recipe.is_service else "lock_lost") if main.is_loss else "holding_ended"
    else:
        kind = f"{words.subject.about}_lost" if main.is_loss else "holding_ended"
    return kind, main.is_loss or (is_plain and any(one.is_missing for one in end.holdings))


def _count_omitted(entries: dict[object, _Entry], words: Wording) -> None:
    """Add the older writes that were not selected as examples to the entry for their author's repeats.

    An entry that is based on a loss in the logs has the count of the logs. The last clean release needs no count.
    """
    repeats: dict[object, _Entry] = {}
    for entry in entries.values():
        last = entry.losses[-1]
        is_logged = entry.logged is not None and entry.logged.kind in KINDS
        if last.author and not is_logged and (entry.is_incident or len(entry.losses) > 1):
            repeats[entry.kind, entry.is_incident, last.how, last.author.program] = entry
    selected = {end.revision for end in words.found.ends}
    for end in words.found.all_ends:
        if end.revision in selected or (author := actor_of(end.author)) is None:
            continue
        # A claimed item takes one write to begin and another to end, so a count of writes is no count of items.
        if any(one.is_item for one in end.holdings):
            continue
        own = repeats.get((*_kind_of(words, end), how_of(end), author.program))
        if own is not None and end.revision < own.losses[-1].revision:
            own.omitted += len({one.pair.lease for one in end.holdings if one.is_loss} - {0}) or 1


def _add(entries: dict[object, _Entry], words: Wording, end: End, lines: list[Loss], logged: Incident | None) -> None:
    """Add the losses of one write to the entry for their cause, or for their author's repeats of that operation.

    `lines` is what the logs record about the write, and `logged` is the incident that has the first of them.
    """
    kind, is_incident = _kind_of(words, end)
    losses = list(_merged(words, end, lines))
    if logged is not None and logged.kind in KINDS and not end.main.is_loss:
        logged = None
    if logged is not None and logged.kind in KINDS:
        cause: object = id(logged)
    else:
        first = losses[0]
        cause = (first.how, first.operation, first.author.program) if first.author else end.revision
    entry = entries.setdefault((kind, is_incident, cause), _Entry(kind, is_incident, logged))
    entry.losses += losses
    if logged is not None and entry.logged is not logged:
        evidence = entry.logged.evidence if entry.logged else ()
        entry.logged = evolve(logged, evidence=(*evidence, *(one for one in logged.evidence if one not in evidence)))


def _merged(words: Wording, end: End, logged: list[Loss]) -> Iterator[Loss]:
    """Yield a loss for each lease that the write `end` has hit, and one for its keys without a lease."""
    by_lease: dict[int, list[Holding]] = defaultdict(list)
    for holding in end.holdings:
        if holding.is_deleted == end.main.is_deleted:
            by_lease[holding.pair.lease].append(holding)
    whole = next((one for one in logged if one.keys), None)
    for lease, holdings in by_lease.items():
        loss = _from_history(words, evolve(end, holdings=holdings))
        if whole is not None:
            loss = evolve(loss, keys=whole.keys, prefix=whole.prefix)
        line = next((one for one in logged if one.lease == f"{lease:x}"), None)
        yield _with_line(loss, line or next(iter(logged), None), is_of_lease=line is not None)


def _from_history(words: Wording, end: End) -> Loss:
    main = end.main
    pair = main.pair
    recipe = recipe_of(pair)
    # Only the logs tell a reader of `x` from the holder of a plain lock named `x/read`.
    names = (words.key(recipe.name),) if recipe and not words.subject.other_side else ()
    # A client of etcd also waits for nested locks, so a key that was first in its own queue need not have held.
    may_be_etcd = main.holder is None or is_user_agent(main.holder.name)
    holder = "holder or waiter" if recipe and recipe.rivals and may_be_etcd and not main.is_loss else "holder"
    how = how_of(end)
    owned = Counter(words.key(one.name) for holding in end.holdings if (one := recipe_of(holding.pair)))
    # After a compaction, the value can be read only from the compaction's revision on.
    last_revision = end.revision - 1 if len(end.holdings) > 1 else max(pair.mod_revision, words.found.compact_revision)
    return Loss(
        how=how,
        at_s=(end.time_ms or 0) / 1000,
        author=None if how == How.EXPIRY else actor_of(end.author),
        revision=end.revision,
        lease=f"{pair.lease:x}" if pair.lease else "",
        key=words.key(pair.key),
        other_keys=len(end.holdings) - 1,
        has_more_keys=not end.is_whole,
        # The value of a lock's key or an instance is of no use without the holder's session.
        last_revision=0 if recipe or end.revision <= words.found.compact_revision else last_revision,
        is_lost=main.is_loss and bool(pair.lease),
        holder=actor_of(main.holder),
        role="waiter" if main.is_waiter else holder if pair.lease else "previous writer",
        locks=() if recipe and recipe.is_service else names,
        items=tuple((name, count) for name, count in owned.items() if is_claim(name)),
        services=names if recipe and recipe.is_service else (),
        waited_until_revision=main.waited_until,
        is_wait_certain=main.is_wait_certain and bool(main.is_waiter or main.waited_until),
    )


def _with_line(loss: Loss, line: Loss | None, *, is_of_lease: bool) -> Loss:
    """Add what the logs have recorded about the same write, or about the same lease, to a loss from the history."""
    if line is None:
        return loss
    if line.author is not None and (line.author.address or loss.author is None):
        loss = evolve(loss, author=line.author)
    if line.how not in (How.REPORT, How.CHANGE):
        loss = evolve(loss, how=line.how, operation=line.operation, broken=line.broken, at_s=line.at_s)
    elif line.operation == "revert":
        loss = evolve(loss, operation=line.operation)
    if not is_of_lease:
        return loss
    loss = evolve(
        loss,
        silent_s=line.silent_s,
        ttl_s=line.ttl_s,
        is_inherited=line.is_inherited,
        was_renewed=line.was_renewed,
        report=line.report,
        closed_at_s=line.closed_at_s,
        closed_on=line.closed_on,
        is_other_client=line.is_other_client,
        is_swept=line.is_swept,
    )
    if loss.is_lost:
        loss = loss.with_things_of(line)
    # The logs name the client that asked for the lease, with its port. The history names the one that wrote the key.
    logged = line.holder
    if logged is None or (loss.holder is not None and logged.name != loss.holder.name):
        return evolve(loss, grantee=logged)
    return evolve(loss, holder=evolve(logged, user=logged.user or (loss.holder or logged).user))


def _incident(entry: _Entry, cluster: str) -> Incident:
    logged = entry.logged
    losses = tuple(sorted(entry.losses, key=lambda one: one.at_s))
    times: tuple[float, float | None] = losses[0].at_s, losses[-1].at_s
    facts = Facts(losses=losses, omitted=entry.omitted)
    advice = advice_of(facts)
    if logged is not None and logged.facts is not None and logged.kind in KINDS:
        facts = evolve(logged.facts, losses=losses)
        advice = logged.advice if facts.cause else advice
        times = _times(logged, facts)
    elif losses[0].is_lost and losses[0].how == How.EXPIRY:
        facts = evolve(facts, cause=Cause(has_no_line=True))
        advice = advice_of(facts)
    evidence = logged.evidence if logged else ()
    node = logged.node if logged else None
    return Incident(entry.kind, node, *times, summary_of(facts), advice, evidence, cluster, (times,), facts)


def _coincidences(found: Found, end: End, logged_ttls_s: list[int], faults: Sequence[Incident]) -> dict[int, Incident]:
    """Return the cluster faults within one lease TTL before the write `end`, by their place in `faults`.

    Each gets a sentence that says so. Short stalls are left out.
    """
    ttl_s = max(logged_ttls_s or [one.lease.granted_ttl_s for one in found.holders if one.lease] or [_TTL_S_ASSUMED])
    ended_s = (end.time_ms or 0) / 1000
    said = f"This fault occurred within {span(ttl_s)} before revision {end.revision}, but may be unrelated."
    return {
        place: evolve(fault, summary=f"{fault.summary} {said}")
        for place, fault in enumerate(faults)
        if not is_short_stall(fault.kind, fault.intervals)
        and any(
            began_s <= ended_s + 1 and (inf if until_s is None else until_s) >= ended_s - ttl_s
            for began_s, until_s in fault.intervals
        )
    }
