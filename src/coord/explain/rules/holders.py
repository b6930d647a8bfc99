"""Rules for clients that lost what they held: locks, won elections, job runs and service instances.

They copy what the nodes have logged into `Facts`. A client's own report of a lost session only adds detail, unless no
node saw the loss.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from math import inf
from typing import Final

from attrs import evolve

from coord.explain.counted_lines import COUNTED
from coord.explain.event import Event
from coord.explain.fact_wording import TOGETHER_S, is_claim
from coord.explain.facts import Actor, Facts, How, Loss, Why
from coord.explain.keys import key_of
from coord.explain.logs import Finding, Logs, runs
from coord.explain.rules.actions import AUDITED, KEYS_DELETED, REPORTED, loss_of_keys, was_renewed
from coord.explain.rules.leaderless import leaderless_spans
from coord.explain.rules.lease_causes import (
    Reason,
    last_ttl,
    reason_of_expiry,
    reason_of_report,
    silent_since_s,
)
from coord.observe.event_spec import LIST_ITEMS_SHOWN

MASS_EXPIRY: Final = "lease.mass.expired"
EXPIRIES: Final = ("lease.holder.expired", MASS_EXPIRY)
OTHER_EXPIRY: Final = "other expiry"
"""The name that an expiry gets if it does not concern the user's question. Such an expiry is only counted."""
CLOSED: Final = "lease.connection.closed"
REVOKED: Final = "client.lease.revoked"
LOCK_DELETED: Final = "client.lock.deleted"
TAKEN: Final = (AUDITED, REVOKED, LOCK_DELETED)
LOSSES: Final = (*EXPIRIES, *TAKEN, REPORTED)
KINDS: Final = ("lock_lost", "service_lost")
_ONE_CAUSE_S: Final = 1.0
"""Leases that expire within this time of each other are reported together, even if no fault explains them."""
_REPEATS_S: Final = 120.0
"""If one client takes away other clients' locks repeatedly, at intervals up to this long, that is reported as one
incident."""
_SKEW_S: Final = 0.05
"""A renewal counts as later than the end of a connection only by this margin, because the nodes' clocks differ."""


def locks_of(event: Event) -> list[str]:
    """Return the locks that a line names, by the names under which they are stored."""
    if event.name != AUDITED or "locks" in event.line:
        return event.texts("locks")
    # Before 0.8, the line for `coord locks break` listed only keys. A break ends the holder's whole session, so derive
    # its other locks from the keys that end in the same lease id.
    broken = event.text("lock")
    name, _, lease = broken.rpartition("/")
    others = [key.removesuffix(f"/{lease}") for key in event.texts("keys") if key.endswith(f"/{lease}")]
    return list(dict.fromkeys([name or broken, *others])) if broken else []


def omits_locks(event: Event) -> bool:
    """Return True if more locks or services may have been lost than the log line lists."""
    is_cut = max(len(event.texts("locks")), len(event.texts("services"))) > LIST_ITEMS_SHOWN
    return is_cut or bool(event.number("unexamined"))


def _held(event: Event) -> list[str]:
    awaited = set(event.texts("awaited")) if event.name in TAKEN else set()
    return [lock for lock in locks_of(event) if lock not in awaited]


def is_loss(event: Event) -> bool:
    """Return whether a line says that a lock was held, or an instance registered, with the keys that are gone."""
    return bool(_held(event) or event.texts("services"))


def _loss(event: Event, how: How) -> Loss:
    """Return the facts that all kinds of lines about a loss have."""
    is_taken = event.name in TAKEN
    holder = Actor(event.text("holder"), event.text("holder_user"), event.text("holder_peer"))
    holder = holder if is_taken else Actor.of(event)
    locks = tuple(dict.fromkeys(_held(event)))
    # A line names a queue once for each claimed item, except for the line that sums up many expiries.
    claims = Counter(filter(is_claim, _held(event)) if event.name != MASS_EXPIRY else ())
    return Loss(
        how=how,
        at_s=event.at_s,
        author=Actor.of(event) if is_taken else None,
        revision=int(event.number("revision")),
        lease=event.text("lease"),
        is_lost=True,
        holder=holder if holder != Actor() else None,
        # Before 0.8, log lines did not distinguish locks that were held from locks that were only waited for.
        role="holder or waiter" if is_taken and "awaited" not in event.line else "holder",
        locks=locks,
        items=tuple(claims.items()),
        awaited=tuple(event.texts("awaited")),
        elections=tuple(lock for lock in locks if f"election {lock}" in event.texts("names")),
        services=tuple(event.texts("services")),
        emptied=tuple(event.texts("emptied")),
        has_more_locks=omits_locks(event),
        ttl_s=int(event.number("ttl_s")),
    )


def _by_lease(losses: Iterable[Loss]) -> tuple[Loss, ...]:
    """Merge the parts of one loss. A lease with many locks is logged in several lines."""
    merged: dict[object, Loss] = {}
    for one in losses:
        known = merged.setdefault(key := (one.lease or one.at_s, one.revision), evolve(one, items=()))
        items = Counter(dict(known.items)) + Counter(dict(one.items))
        merged[key] = evolve(known.with_things_of(one), items=tuple(items.items()))
    return tuple(merged.values())


def _finding(facts: Facts, events: list[Event], began_s: float, caused_by: Finding | None = None) -> Finding:
    is_service = any(one.services for one in facts.losses) and not any(one.locks for one in facts.losses)
    return Finding.of("service_lost" if is_service else "lock_lost", facts, events, began_s, caused_by)


def _by_cause(reasons: dict[Event, Reason], gap_s: float) -> Iterator[tuple[list[Event], Reason]]:
    """Group losses by their cause. Without a fault that explains them, they must also be within `gap_s`."""
    alike: dict[tuple[object, ...], list[Event]] = defaultdict(list)
    for event, (cause, fault, refusal) in reasons.items():
        alike[evolve(cause, outage_s=0), fault, refusal and refusal.text("user"), is_loss(event)].append(event)
    for events in alike.values():
        cause, fault, _ = reasons[events[0]]
        is_explained = fault is not None and cause.why not in (Why.UNKNOWN, Why.REPORT)
        for run in runs(events, inf if is_explained else gap_s, by_node=False):
            yield run, reasons[run[0]]


# -- Leases that expired


def expired_leases(logs: Logs, *, is_asked: bool = False) -> Iterator[Finding]:
    """Yield `lock_lost` and `service_lost` findings for leases that expired, one for each cause.

    If the user has asked about a name (`is_asked`), that may be the id of a lease. So leases that held no lock or
    service are then reported too. Each finding then also counts the expiries that the answer leaves out.
    """
    # The user is part of the key so that nobody can supply a report for another user's lease.
    by_lease = {(one.text("lease"), one.text("user")): one for one in reversed(logs.named(REPORTED))}
    expiries = [one for one in logs.named(*EXPIRIES) if is_asked or is_loss(one)]
    reports = {one: by_lease.get((one.text("lease"), one.text("user"))) for one in expiries}
    closings: dict[str, list[Event]] = defaultdict(list)
    for closing in logs.named(CLOSED):
        for lease in closing.texts("leases"):
            closings[lease].append(closing)
    leaderless = leaderless_spans(logs) if expiries else []
    reasons = {one: reason_of_expiry(logs, one, reports[one], leaderless) for one in expiries}
    for run, (cause, fault, refusal) in _by_cause(reasons, _ONE_CAUSE_S):
        closed = {one: _last_closing(logs, one, closings[one.text("lease")]) for one in run}
        facts = Facts(losses=_by_lease(_expired(one, reports[one], closed[one]) for one in run), cause=cause)
        events = [*run, *filter(None, (*map(reports.get, run), *closed.values(), refusal))]
        yield _finding(_with_others(logs, facts) if is_asked else facts, events, silent_since_s(logs, run[0]), fault)


def _expired(expiry: Event, report: Event | None, closing: Event | None) -> Loss:
    return evolve(
        _loss(expiry, How.EXPIRY),
        clients=tuple(expiry.texts("clients")),
        leases=int(expiry.number("leases")),
        holders=int(expiry.number("holders")),
        silent_s=expiry.seconds("silent_ms"),
        is_inherited=expiry.text("counted_from") in ("election", "checkpoint"),
        was_renewed=was_renewed(expiry),
        closed_at_s=closing.at_s if closing else 0.0,
        closed_on=closing.node if closing else "",
        report=report.text("reason") if report else "",
    )


def _last_closing(logs: Logs, expiry: Event, closings: list[Event]) -> Event | None:
    """Return the last end of a connection that had used the expired lease, unless the lease was renewed after that."""
    nodes = logs.on_clock_of(expiry.node)
    last = next((one for one in reversed(closings) if one.node in nodes and one.at_s <= expiry.at_s), None)
    if last is None or expiry.text("counted_from") != "renewal":
        return last
    # The leader measures the silence when it proposes the expiry, but logs it only after the commit.
    proposals = logs.named("lease.batch.expired", since_s=expiry.at_s - TOGETHER_S, until_s=expiry.at_s)
    renewed_s = (proposals[-1] if proposals else expiry).at_s - expiry.seconds("silent_ms")
    return last if renewed_s <= last.at_s + _SKEW_S else None


def _with_others(logs: Logs, facts: Facts) -> Facts:
    """Return the facts with the number of other leases with a lock or an instance that expired at about that time."""
    since_s = facts.losses[0].at_s - TOGETHER_S
    until_s = facts.losses[-1].at_s + TOGETHER_S
    near = logs.named(*EXPIRIES, OTHER_EXPIRY, since_s=since_s, until_s=until_s)
    near = [one for one in near if any(abs(one.at_s - loss.at_s) <= TOGETHER_S for loss in facts.losses)]
    leases = {one.text("lease") for one in near if is_loss(one)} - {"", *(one.lease for one in facts.losses)}
    holders = sum(one.number("holders") for one in near) * all(one.lease for one in facts.losses)
    # A line about a mass expiry does not count its instances, and a user other than root may not see it at all.
    lines = (line for node in logs.nodes for line in logs.events_of(node, since_s, until_s))
    is_cut = any(one.line.get("event") == MASS_EXPIRY or one.number("unexamined") for one in lines)
    counted = [one for one in logs.named(COUNTED, until_s=until_s) if one.text("kind") in EXPIRIES]
    is_cut |= any(logs.end_of([one]) >= since_s for one in counted)
    is_cut |= any(
        name not in logs.nodes or not logs.coverage.has_no_gap(name, min(since_s, logs.coverage.last_s(name)), until_s)
        for name in logs.voters(since_s)
    )
    return evolve(facts, other_expiries=len(leases) + int(holders), may_have_more_expiries=is_cut)


# -- Locks and service instances that another client took away


def taken_locks(logs: Logs) -> Iterator[Finding]:
    """Yield `lock_lost` and `service_lost` findings for losses caused by a lock break, a revoke or a delete."""
    ranges = {event.number("revision"): event for event in logs.named(KEYS_DELETED)}
    leases: dict[float, set[str]] = defaultdict(set)
    for event in logs.named(LOCK_DELETED):
        leases[event.number("revision")].add(event.text("lease"))
    alike: dict[tuple[object, ...], list[Event]] = defaultdict(list)
    for event in filter(is_loss, logs.named(*TAKEN)):
        alike[event.name, event.text("operation"), Actor.of(event).program].append(event)
    for events in alike.values():
        for run in runs(events, _REPEATS_S, by_node=False):
            deletes = {one: ranges.get(one.number("revision")) for one in run if one.name == LOCK_DELETED}
            losses = (_taken(logs, one, deletes.get(one), len(leases[one.number("revision")]) > 1) for one in run)
            lines = [*run, *filter(None, dict.fromkeys(deletes.values()))]
            yield _finding(Facts(losses=_by_lease(losses)), lines, run[0].at_s)


def _taken(logs: Logs, event: Event, deleted: Event | None, has_several_leases: bool) -> Loss:
    """Return the facts of one break, revoke or delete. `deleted` is the line about all keys of that write, if any."""
    loss = _loss(event, {AUDITED: How.BREAK, REVOKED: How.REVOKE}.get(event.name, How.DELETE))
    broken = event.text("lock")
    loss = evolve(
        loss,
        operation=event.text("operation"),
        broken=broken.rpartition("/")[0] or broken,
        is_other_client=event.line.get("ids_differ") is True,
        is_swept=has_several_leases,
    )
    if deleted is None:
        return loss
    whole = loss_of_keys(logs, deleted)
    start = key_of(deleted.text("start"))
    end = key_of(deleted.text("end"))
    names = [key_of(name) + b"/" for name in (*loss.locks, *loss.services)]
    is_in_range = whole.keys != 1 and any(start[: len(name)] <= name and (not end or name < end) for name in names)
    return evolve(
        loss,
        keys=whole.keys,
        prefix=whole.prefix,
        last_revision=whole.last_revision if whole.keys > len(names) else 0,
        is_swept=has_several_leases or is_in_range,
    )


# -- Losses that only the holding client has reported


def reported_losses(logs: Logs) -> Iterator[Finding]:
    """Yield `lock_lost` and `service_lost` findings for losses that are known only from the client's report.

    No node logs such a loss itself, because the client gave up its lease before it expired.
    """
    seen = {event.text("lease") for event in logs.named(*EXPIRIES, *TAKEN)}
    reports = [one for one in logs.named(REPORTED) if one.text("lease") not in seen and is_loss(one)]
    leaderless = leaderless_spans(logs) if reports else []
    reasons = {one: reason_of_report(logs, one, leaderless) for one in reports}
    for run, (cause, fault, _) in _by_cause(reasons, TOGETHER_S):
        losses = _by_lease(evolve(_loss(one, How.REPORT), report=one.text("reason")) for one in run)
        # The time of the loss comes from the client and is not verified, so do not let it date the incident before the
        # start of the logs.
        began_s = max(last_ttl(run[0]).began_s, logs.events[0].at_s)
        yield _finding(Facts(losses=losses, cause=cause), run, began_s, fault)
