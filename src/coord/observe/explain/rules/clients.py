"""Rules for what clients have lost."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby
from typing import Final

from coord.observe.event_spec import LIST_ITEMS_SHOWN
from coord.observe.explain.event import DOWNTIME, STARTED, Event, counted, listed, span
from coord.observe.explain.logs import Finding, Interval, Logs, runs
from coord.observe.explain.rules.outages import LEADER_KNOWN, TIMEOUT_S
from coord.reasons import ReasonCode

EXPIRIES: Final = ("lease.holder.expired", "lease.mass.expired")
AUDITED: Final = "client.change.made"
REVOKED: Final = "client.lease.revoked"
LOSSES: Final = (*EXPIRIES, AUDITED, REVOKED)
_ELECTION_S: Final = 5.0
"""A new leader may come so long after the end of a fault."""


def _who(event: Event) -> list[str]:
    name, peer = event.text("client"), event.text("peer")
    return event.texts("clients") or [f"{name} at {peer}" if name and peer else name or peer or "a client"]


def locks_of(event: Event) -> list[str]:
    """Return the locks that an expiry, a revoke or a break has ended."""
    if event.name != AUDITED:
        return event.texts("locks")
    broken = event.text("lock")
    name, _, lease = broken.rpartition("/")
    # A break ends the whole session, with its other locks.
    others = [key.removesuffix(f"/{lease}") for key in event.texts("keys") if key.endswith(f"/{lease}")]
    return list(dict.fromkeys([name or broken, *others]))


def omits_locks(expiry: Event) -> bool:
    """Return True if more locks were lost than the line names."""
    return len(expiry.texts("locks")) > LIST_ITEMS_SHOWN or bool(expiry.number("unexamined"))


def _locks(run: list[Event]) -> str:
    locks = [lock for event in run for lock in event.texts("locks")]
    if any(map(omits_locks, run)):
        sessions = sum(event.number("holders") or 1 for event in run)
        amount = f"the locks of {sessions:.0f} sessions" if sessions > 1 else "many locks"
        return f"{amount}, such as {listed(locks[:3])}"
    return f"the {'locks' if len(set(locks)) > 1 else 'lock'} {listed(locks)}"


def _outage_s(logs: Logs, fault: Finding, interval: Interval, expiry: Event) -> float:
    """Return for how long one interval of a fault kept every leader from renewing the lease."""
    since_s, (began_s, ended_s) = expiry.at_s - expiry.seconds("silent_ms"), interval
    is_inherited = expiry.text("counted_from") != "renewal"
    # A renewal that has waited in a socket counts just after the fault. A later one shows that the client outlasted it.
    if since_s > ended_s + (_ELECTION_S if is_inherited else 1):
        return 0
    if fault.kind == "quorum_lost" or (fault.kind == "member_paused" and fault.away >= logs.voters(since_s)):
        return min(ended_s, expiry.at_s) - began_s
    terms = {one.term for one in fault.events + fault.elections if one.name in LEADER_KNOWN}
    if is_inherited and expiry.term in terms:
        # A long fault of one member can span several leaders, and each of them has answered.
        elections = logs.named(LEADER_KNOWN[1], since_s=began_s, until_s=since_s)
        began_s = max([began_s, *(one.at_s for one in elections if one.term < expiry.term)])
        return (min(since_s, ended_s + TIMEOUT_S) if fault.is_repeated else since_s) - began_s
    # The leader tells the sum of its stalls.
    return min(expiry.seconds("stalled_ms"), ended_s - began_s) if expiry.node in fault.away else 0


def _follows_gap(logs: Logs, faults: list[Finding], expiry: Event) -> bool:
    """Return True if the lease was inherited by the first leader after a downtime of unknown length."""
    if expiry.text("counted_from") == "renewal" or any(
        one.node == expiry.node and not one.is_unwitnessed for one in faults
    ):
        return False
    before = reversed(logs.named(STARTED, *LEADER_KNOWN, until_s=expiry.at_s))
    own = (one.name for one in before if one.node == expiry.node and (one.name == STARTED or one.term < expiry.term))
    return next(own, "") == STARTED


def lost_locks(logs: Logs) -> Iterator[Finding]:
    """`lock_lost`, and whether the client or the cluster was away."""
    for run in runs((event for event in logs.named(*EXPIRIES) if event.texts("locks")), 1, by_node=False):
        first = run[0]
        silent_s = first.seconds("silent_ms")
        since_s = first.at_s - silent_s
        cause = f"{listed(name for event in run for name in _who(event))} lost {_locks(run)}: "
        cause += f"no renewal came for {span(silent_s)}."
        faults = [
            one
            for one in logs.findings
            if one.away and one.began_s <= first.at_s and one.ended_s >= since_s - _ELECTION_S
        ]
        # An outage does not count against a lease. But a client that reached no leader for so long has given up.
        half_s = (first.number("ttl_s") or silent_s) / 2
        outages = [
            (one, outage_s)
            for one in faults
            for interval in one.intervals
            if interval.began_s <= since_s + half_s and (outage_s := _outage_s(logs, one, interval, first)) >= half_s
        ]
        fault, outage_s = min(outages, key=lambda one: one[0].kind != "quorum_lost", default=(None, 0.0))
        away = {name for one in faults if one.ended_s >= since_s for name in one.away}
        advice = "Check that client for a crash, a pause or a lost network. A longer TTL outlasts short ones."
        if fault is not None:
            # A time of last life is earlier than the death.
            bound = "at most " if any(one.name == DOWNTIME for one in fault.events) else ""
            cause += f" The cluster was away: no leader answered for {bound}{span(outage_s)}."
            advice = "Mend the cause of that outage. A longer TTL outlasts short ones."
        elif _follows_gap(logs, faults, first):
            cause += f" Cause unknown: {first.node} had just started, and no log shows for how long it was down."
            advice = "If the cluster was down for less than half of the TTL, check that client."
        elif first.text("counted_from") != "renewal" and not logs.coverage.is_whole(
            first.node, since_s - 1, first.at_s
        ):
            cause += " Cause unknown: the leader had changed, and lines about that time are missing."
        elif away and logs.voters(since_s) - away:
            cause += f" The cluster had a leader, so the client was away, or it reached only {listed(sorted(away))}."
        else:
            cause += " The cluster had a leader, so the client was away."
        node = fault.node if fault else None
        yield Finding(
            kind="lock_lost",
            node=node,
            began_s=since_s,
            ended_s=run[-1].at_s,
            cause=cause,
            advice=advice,
            events=run,
            caused_by=fault,
        )


def broken_locks(logs: Logs) -> Iterator[Finding]:
    """`lock_lost`, by `coord locks break`."""
    for event in logs.named(AUDITED):
        lock, *others = locks_of(event)
        who = f"The user {event.text('user')}" if event.text("user") else "Somebody"
        cause = f"{who} at {event.text('peer')} broke the lock {lock} ('coord locks break'), and so ended its session."
        cause += f" That session also held or awaited {listed(others)}." if others else ""
        advice = "Check whether the work under that lock was finished."
        yield Finding(
            kind="lock_lost",
            node=None,
            began_s=event.at_s,
            ended_s=event.at_s,
            cause=cause,
            advice=advice,
            events=[event],
        )


def revoked_locks(logs: Logs) -> Iterator[Finding]:
    """`lock_lost`, by a revoke of another user."""
    for _, events in groupby(logs.named(REVOKED), lambda one: (one.text("user"), one.text("peer"))):
        for run in runs(events, _ELECTION_S, by_node=False):
            who, leases = run[0].text("user"), counted(len(run), "lease")
            cause = f"The user {who} at {run[0].text('peer')} revoked {leases} that held or awaited {_locks(run)}."
            advice = "Check whether the work under those locks was finished."
            yield Finding(
                kind="lock_lost",
                node=None,
                began_s=run[0].at_s,
                ended_s=run[-1].at_s,
                cause=cause,
                advice=advice,
                events=run,
            )


def slow_readers(logs: Logs) -> Iterator[Finding]:
    """`slow_reader`."""
    signs = [
        event
        for event in logs.named("watch.client.lagging", "client.connection.evicted", "client.connection.dropped")
        if event.name != "client.connection.dropped" or event.reason_code == ReasonCode.SLOW_READER
    ]
    for run in runs(signs, 30):
        named = [event for event in run if event.text("client")] or [event for event in run if event.text("peer")]
        cause = f"{listed(name for event in named or run for name in _who(event))} read too slowly from {run[0].node}."
        if any(event.name == "watch.client.lagging" for event in run):
            cause += " Its watches fell behind."
        if any(event.name != "watch.client.lagging" for event in run):
            cause += f" {run[0].node} closed its connection."
        advice = "Let that client read faster, or watch fewer keys. 'coord clients' shows how far behind it is."
        yield Finding(
            kind="slow_reader",
            node=None,
            began_s=run[0].at_s,
            ended_s=logs.end_of(run),
            cause=cause,
            advice=advice,
            events=run,
        )
