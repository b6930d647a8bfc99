"""Rules for clients that lost what they held: locks, won elections, job runs and service instances.

The cause is determined from what the nodes logged. A client's own report of a lost session only adds detail, unless no
node saw the loss.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from math import inf
from typing import Final

from coord.observe.event_spec import LIST_ITEMS_SHOWN
from coord.observe.explain.event import DOWNTIME, STARTED, Event, counted, listed, span
from coord.observe.explain.logs import Finding, Interval, Logs, joined, runs
from coord.observe.explain.rules.actions import (
    AUDITED,
    KEYS_DELETED,
    REPORTED,
    deletion,
    revert_advice,
    sentence_about,
)
from coord.observe.explain.rules.changes import RESTORED
from coord.observe.explain.rules.leaderless import known_until_s
from coord.observe.explain.rules.outages import LEADER_KNOWN, TIMEOUT_S
from coord.observe.lock_names import title_of

EXPIRIES: Final = ("lease.holder.expired", "lease.mass.expired")
REVOKED: Final = "client.lease.revoked"
LOCK_DELETED: Final = "client.lock.deleted"
TAKEN: Final = (AUDITED, REVOKED, LOCK_DELETED)
LOSSES: Final = (*EXPIRIES, *TAKEN, REPORTED)
KINDS: Final = ("lock_lost", "service_lost")
_CLOCK_STARTED: Final = "lease.clock.started"
_ELECTION_S: Final = 5.0
"""A new leader may be elected up to this long after a fault has ended."""
_QUEUED_S: Final = 1.0
"""A renewal that has waited for the end of a fault arrives within this time."""
_COMMIT_S_MAX: Final = 60.0
_TOGETHER_S: Final = 1.0
"""Leases that expire within this time of each other probably missed their renewals for the same reason, and are
reported together."""
_REPEATS_S: Final = 120.0
"""If one client takes away other clients' locks repeatedly, at intervals up to this long, that is reported as one
incident."""
_EXAMPLES: Final = 3
_REFUSALS_MAX: Final = 200
"""At most this many refused requests before a lease expiry are examined as its possible cause."""
CHECK_CLIENT: Final = "Check that client for a crash, a pause or a lost network. A longer TTL outlasts short ones."
_MEND_OUTAGE: Final = "Mend the cause of that outage. A longer TTL outlasts short ones."
_MEND_ACCESS: Final = "Give that program its access back, or stop it."
_ADVICE_BY_CAUSE: Final = {
    "paused": "Find out what paused that process. A longer TTL outlasts short pauses.",
    "blocked": "Move the blocking code to a thread, or give the session a longer TTL.",
    "refused": _MEND_ACCESS,
    "unanswered": "Check that client's endpoints and its network. A longer TTL outlasts short outages.",
    "ended": "No line says who ended that lease. Ask who else has used it.",
}


def clients_of(event: Event) -> list[str]:
    """Return the clients that an event is about."""
    return event.texts("clients") or [_client(event.text("client"), event.text("peer"))]


def _client(name: str, peer: str) -> str:
    return f"{name} at {peer}" if name and peer else name or peer or "a client"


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


def _is_loss(event: Event) -> bool:
    return bool(_held(event) or event.texts("services"))


def _leases(run: list[Event]) -> set[str]:
    """Return the distinct lease ids in these events. A lease with many locks is logged in several lines."""
    return {event.text("lease") for event in run} - {""}


def _lost(run: list[Event]) -> str:
    """Return a phrase for what was lost in these events, such as "the lock a and the job b"."""
    locks = [lock for event in run for lock in _held(event)]
    services = [name for event in run for name in event.texts("services")]
    if any(map(omits_locks, run)):
        sessions = len(_leases(run)) + sum(event.number("holders") for event in run)
        amount = f"the locks of {sessions:.0f} sessions" if sessions > 1 else "many locks"
        return f"{amount}, such as {listed([*locks, *services][:_EXAMPLES])}"
    names = {name for event in run for name in event.texts("names")}
    titles = [title_of(lock, is_election=f"election {lock}" in names) for lock in locks]
    parts = [f"{'an' if title.startswith('item') else 'the'} {title}" for title in titles]
    if len(set(locks)) > 1 and all(title.startswith("lock ") for title in titles):
        parts = [f"the locks {listed(locks)}"]
    parts += [f"an instance of the service {name}" for name in services]
    return listed(parts) if parts else "its session"


def _finding(run: list[Event], began_s: float, cause: str, advice: str, caused_by: Finding | None = None) -> Finding:
    losses = [event for event in run if event.name in LOSSES]
    if emptied := [name for event in losses for name in event.texts("emptied")]:
        cause += f" No instance of {listed(emptied)} was left."
    is_service = any(event.texts("services") for event in losses) and not any(map(_held, losses))
    return Finding(
        kind="service_lost" if is_service else "lock_lost",
        node=caused_by.node if caused_by else None,
        began_s=began_s,
        ended_s=max(event.at_s for event in losses if event.name == losses[0].name),
        cause=cause,
        advice=advice,
        events=run,
        caused_by=caused_by,
    )


# -- Leases that expired


def _silent_since_s(logs: Logs, expiry: Event) -> float:
    """Return the time from which the leader counted down the lease that expired.

    The expiry is logged only after it has been committed, which a slow disk delays. So if the countdown began with an
    election, the time of that election is looked up.
    """
    since_s = expiry.at_s - expiry.seconds("silent_ms")
    if expiry.text("counted_from") != "election":
        return since_s
    near = partial(logs.named, since_s=since_s - _COMMIT_S_MAX, until_s=since_s + _ELECTION_S)
    # The new leader logs `lease.clock.started` when it begins to count down the leases. If that line is missing, the
    # time of its election is the closest approximation.
    starts = near(_CLOCK_STARTED) + near(*LEADER_KNOWN)
    return min(since_s, next((one.at_s for one in starts if one.term == expiry.term), since_s))


def _outage_s(logs: Logs, fault: Finding, interval: Interval, expiry: Event) -> float:
    """Return for how long this `interval` of a fault left the cluster unable to renew the expired lease."""
    since_s = _silent_since_s(logs, expiry)
    (began_s, ended_s) = interval
    is_inherited = expiry.text("counted_from") != "renewal"
    # If the lease's last countdown began well after this fault ended, the lease survived the fault, which is then not
    # the cause of its expiry. Allow some slack, because a renewal that was queued in a socket is counted just after the
    # fault ends.
    if since_s > ended_s + (_ELECTION_S if is_inherited else _QUEUED_S):
        return 0
    if fault.kind == "quorum_lost" or (fault.kind == "member_paused" and fault.away >= logs.voters(since_s)):
        return min(ended_s, expiry.at_s) - began_s
    terms = {one.term for one in fault.events + fault.elections if one.name in LEADER_KNOWN}
    if is_inherited and expiry.term in terms:
        # A long fault of one member can span several leaders, each of which served lease renewals.
        began_s = max(began_s, _last_led_s(logs, expiry, since_s))
        return (min(since_s, ended_s + TIMEOUT_S) if fault.is_repeated else since_s) - began_s
    # If the leader itself stalled, its expiry event has the total duration of its stalls.
    return min(expiry.seconds("stalled_ms"), ended_s - began_s) if expiry.node in fault.away else 0


def _was_led_since(logs: Logs, ended_s: float, expiry: Event) -> bool:
    """Return whether an earlier leader has served between the end of an outage and the lease's last countdown."""
    known = logs.named(*LEADER_KNOWN, since_s=ended_s, until_s=_silent_since_s(logs, expiry) - _QUEUED_S)
    return any(one.term < expiry.term for one in known)


def _last_led_s(logs: Logs, expiry: Event, since_s: float) -> float:
    """Return the last time at which a leader may have been elected, before the one under which the lease expired."""
    earlier = [one for one in logs.named(*LEADER_KNOWN, until_s=since_s) if one.term < expiry.term]
    if not earlier:
        return -inf
    last = earlier[-1]
    if last.term + 1 == expiry.term or known_until_s(logs, expiry.node, last.at_s) >= since_s:
        return last.at_s
    # The terms in between may have had a leader whose lines are lost, for example in a power cut. The cluster is
    # known to have had no leader only since the new leader's last restart, or since the last gap in its log.
    return max(last.at_s, logs.coverage.run_at(expiry.node, since_s)[0], logs.coverage.ran_since(expiry.node, since_s))


def _follows_gap(logs: Logs, faults: list[Finding], expiry: Event) -> bool:
    """Return True if the lease expired under a leader that had just restarted after a downtime of unknown length.

    This applies only if that leader inherited the lease and never saw it renewed.
    """
    if expiry.text("counted_from") == "renewal" or any(
        one.node == expiry.node and not one.is_unwitnessed for one in faults
    ):
        return False
    before = reversed(logs.named(STARTED, *LEADER_KNOWN, until_s=expiry.at_s))
    own = (one.name for one in before if one.node == expiry.node and (one.name == STARTED or one.term < expiry.term))
    return next(own, "") == STARTED


def _restore_before(logs: Logs, expiry: Event) -> Finding | None:
    """Return the restore finding, if the expired lease probably came from the restored backup.

    That is assumed if a leader inherited the lease, and the cluster had been up for less than the lease's countdown
    since the restore.
    """
    restore = next((one for one in logs.findings if one.kind == RESTORED), None)
    if restore is None or expiry.text("counted_from") == "renewal":
        return None
    since_s = _silent_since_s(logs, expiry)
    led_s = next((one.at_s for one in logs.named(*LEADER_KNOWN, since_s=restore.began_s)), restore.began_s)
    # Subtract the cluster's outages, because leases do not age while it is down.
    down_s = _held_for_s(_intervals_of(_outages_in(logs, led_s, since_s)), led_s, since_s)
    return restore if since_s - led_s - down_s < expiry.seconds("silent_ms") else None


def _outages_in(logs: Logs, since_s: float, until_s: float) -> list[Finding]:
    """Return the faults in this period that made the whole cluster unavailable.

    Besides a lost quorum, that is any fault of all voters, because a single-member cluster gets no `quorum_lost`
    finding.
    """
    faults = _faults_in(logs, since_s, until_s)
    return [one for one in faults if one.kind == "quorum_lost" or one.away >= logs.voters(one.began_s)]


def _intervals_of(faults: list[Finding]) -> list[Interval]:
    return [interval for one in faults for interval in one.intervals]


def _held_for_s(intervals: list[Interval], since_s: float, until_s: float) -> float:
    """Return how many seconds between `since_s` and `until_s` are covered by the intervals."""
    return sum(max(0, min(one.ended_s, until_s) - max(one.began_s, since_s)) for one in joined(intervals))


def _faults_in(logs: Logs, since_s: float, until_s: float) -> list[Finding]:
    return [
        one for one in logs.findings if one.away and one.began_s <= until_s and one.ended_s >= since_s - _ELECTION_S
    ]


def _refusal_of(logs: Logs, expiry: Event) -> tuple[Event | None, bool]:
    """Return a refused request that may explain why the lease was not renewed, or None.

    The second result says whether the refusal certainly concerned this lease.
    """
    since_s = _silent_since_s(logs, expiry)
    names = "client.read.denied", "client.login.refused"
    near = logs.named(*names, since_s=since_s, until_s=expiry.at_s)[-_REFUSALS_MAX:]
    # Repeated connection refusals are logged only once, so the line can be much older than the last refusal. Search
    # further back, and check when its condition ended.
    lasting = logs.named("client.connection.refused", until_s=expiry.at_s)[-_REFUSALS_MAX:]
    near += [one for one in lasting if logs.end_of([one]) >= since_s]
    near += _refusals_before(logs, expiry, since_s)
    possible = None
    for refusal in near:
        if expiry.text("lease") in refusal.texts("leases"):
            if refusal.text("user") in ("", expiry.text("user")):
                return refusal, True
        elif not refusal.texts("leases") and _may_end_session(refusal, expiry):
            is_of_user = refusal.text("user") in ("", expiry.text("user"))
            if is_of_user and refusal.host == expiry.host != "":
                possible = possible or refusal
    return possible, False


def _refusals_before(logs: Logs, expiry: Event, since_s: float) -> list[Event]:
    """Return the refused renewals from before the countdown began at `since_s` that still explain the expiry.

    A new leader restarts the countdown, so a holder may be refused, exit, and lose its lease much later. Only a
    missing permission counts, because a holder can recover from an expired token or a limit. A permission can be
    granted again too, so a refusal is ignored if any change of access follows it, or if the logs could hide one.
    """
    if expiry.text("counted_from") == "renewal":
        return []
    first_s = since_s - expiry.number("ttl_s")
    changes = logs.named("client.access.changed", since_s=first_s, until_s=since_s)
    refusals = logs.named("client.read.denied", since_s=changes[-1].at_s if changes else first_s, until_s=since_s)
    return [
        one
        for one in refusals[-_REFUSALS_MAX:]
        if one.text("code") == "permission_denied"
        and expiry.text("lease") in one.texts("leases")
        and _would_show_changes(logs, one.at_s, since_s)
    ]


def _would_show_changes(logs: Logs, since_s: float, until_s: float) -> bool:
    """Return whether every voter's log covers this period. Only the member that a client asks logs its change."""
    return all(
        name in logs.nodes and logs.coverage.has_no_gap(name, min(since_s, logs.coverage.last_s(name)), until_s)
        for name in logs.voters(since_s)
    )


def _may_end_session(refusal: Event, expiry: Event) -> bool:
    """Return whether a refused request could have caused the client's session to expire.

    Besides a refused login, connection or renewal, that includes being denied the key of its own lock, because the
    program may exit on that error before its next renewal.
    """
    is_own_key = refusal.text("key_lease") == expiry.text("lease") != ""
    return is_own_key or refusal.text("operation") in ("", "lease_keep_alive")


def _reports(logs: Logs) -> dict[tuple[str, str], Event]:
    """Return the clients' reports of lost sessions, keyed by lease and user.

    The user is part of the key so that nobody can supply a report for another user's lease.
    """
    return {(one.text("lease"), one.text("user")): one for one in reversed(logs.named(REPORTED))}


def _word_of(report: Event) -> str:
    return f'The client itself says: "{report.text("reason")}".'


def expired_leases(logs: Logs, *, is_any_wanted: bool = False) -> Iterator[Finding]:
    """Yield `lock_lost` and `service_lost` findings for leases that expired.

    Leases that expire together share one finding, unless their causes differ. With `is_any_wanted`, leases that held no
    lock or service are reported too.
    """
    reports = _reports(logs)
    signs: dict[Event, tuple[Event | None, bool, Event | None]] = {}
    alike: dict[tuple[object, ...], list[Event]] = defaultdict(list)
    for expiry in logs.named(*EXPIRIES):
        if is_any_wanted or _is_loss(expiry):
            refusal, is_certain = _refusal_of(logs, expiry)
            report = reports.get((expiry.text("lease"), expiry.text("user")))
            said = report.text("cause") if report else ""
            if not is_certain and said not in ("", "refused", "unanswered"):
                refusal = None
            signs[expiry] = refusal, is_certain, report
            alike[refusal and refusal.text("user"), is_certain, said, _is_loss(expiry)].append(expiry)
    for expiries in alike.values():
        for run in runs(expiries, _TOGETHER_S, by_node=False):
            reported = [report for expiry in run if (report := signs[expiry][2])]
            yield _expired(logs, run, *signs[run[0]][:2], reported)


def _expired(logs: Logs, run: list[Event], refusal: Event | None, is_certain: bool, reports: list[Event]) -> Finding:
    first = run[0]
    silent_s = first.seconds("silent_ms")
    said = reports[0].text("cause") if reports else ""
    cause = f"{listed(name for event in run for name in clients_of(event))} lost {_lost(run)}: "
    if refusal is not None and (is_certain or said == "refused"):
        cause += f"its renewals were refused for {span(silent_s)} ({_reason_of(refusal)})."
        advice = _MEND_ACCESS
        fault = _change_behind(logs, refusal)
    else:
        cause += f"no renewal came for {span(silent_s)}."
        why, advice, fault = _why_unrenewed(logs, first, refusal, reports[0] if reports else None)
        cause += f" {why}" if why else ""
    if reports:
        cause += f" {_word_of(reports[0])}"
    events = [*run, *reports, *([refusal] if refusal else [])]
    return _finding(events, _silent_since_s(logs, first), cause, advice, fault)


def _reason_of(refusal: Event) -> str:
    return refusal.text("reason").removeprefix("etcdserver: ").rstrip(".")


def _change_behind(logs: Logs, refusal: Event) -> Finding | None:
    return next((one for one in logs.findings if one.kind == "access_lost" and refusal in one.events), None)


def _why_unrenewed(
    logs: Logs, expiry: Event, refusal: Event | None, report: Event | None
) -> tuple[str, str, Finding | None]:
    """Decide whether the client or the cluster is to blame for a lease that was not renewed.

    Return a sentence with the explanation, the advice, and the responsible fault if there is one.
    """
    if restore := _restore_before(logs, expiry):
        return "That followed a restore or a recovery.", "Check that the program has a new session.", restore
    silent_s = expiry.seconds("silent_ms")
    since_s = _silent_since_s(logs, expiry)
    faults = _faults_in(logs, since_s, expiry.at_s)
    # Leases do not age during a cluster outage. But a client that reaches no leader for half of its TTL may give up its
    # session, so an outage that long is taken as the cause.
    half_s = (expiry.number("ttl_s") or silent_s) / 2
    outages = [
        (_was_led_since(logs, interval.ended_s, expiry), one, outage_s)
        for one in faults
        for interval in one.intervals
        if interval.began_s <= since_s + half_s and (outage_s := _outage_s(logs, one, interval, expiry)) >= half_s
    ]
    may_have_renewed, fault, outage_s = min(
        outages, key=lambda one: (one[0], one[1].kind != "quorum_lost"), default=(False, None, 0.0)
    )
    said = report.text("cause") if report else ""
    advice = _ADVICE_BY_CAUSE.get(said, CHECK_CLIENT) if said != "ended" else CHECK_CLIENT
    if fault is not None and not may_have_renewed:
        # The outage is measured from the process's last "still alive" timestamp, which is earlier than its death. So
        # the duration is an upper bound.
        bound = "at most " if any(one.name == DOWNTIME for one in fault.events) else ""
        return f"The cluster was away: no leader answered for {bound}{span(outage_s)}.", _MEND_OUTAGE, fault
    if report and (lost_quorum := _lost_quorum_behind(logs, report)):
        return "The cluster had no quorum before the client gave up.", _MEND_OUTAGE, lost_quorum
    if refusal is not None:
        why = f"{refusal.node} refused a client of that user and host in that time ({_reason_of(refusal)})."
        advice = f"If that was this program, give it its access back. {CHECK_CLIENT}"
        return why, advice, _change_behind(logs, refusal)
    if fault is not None:
        # No line shows whether the holder renewed its lease with the leader that came after the outage.
        why = "Either the client gave up in an outage shortly before, or it was away after that."
        return why, f"If the client kept running, mend the cause of that outage. {advice}", fault
    if _follows_gap(logs, faults, expiry):
        why = f"Cause unknown: {expiry.node} had just started, and no log shows for how long it was down."
        return why, "If the cluster was down for less than half of the TTL, check that client.", None
    if expiry.text("counted_from") != "renewal" and not logs.coverage.is_whole(expiry.node, since_s - 1, expiry.at_s):
        return "Cause unknown: the leader had changed, and lines about that time are missing.", advice, None
    if said == "refused":
        return "The cluster had a leader.", advice, None
    away = {name for one in faults if one.ended_s >= since_s for name in one.away}
    if away and logs.voters(since_s) - away:
        return (
            f"The cluster had a leader, so the client was away, or it reached only {listed(sorted(away))}.",
            advice,
            None,
        )
    if expiry.text("user") and (unseen := _lacking_lines(logs, since_s, expiry)):
        why = f"The cluster had a leader, so the client was away, or it was refused: lines of {unseen} are missing."
        return why, advice, None
    return "The cluster had a leader, so the client was away.", advice, None


def _lacking_lines(logs: Logs, since_s: float, expiry: Event) -> str:
    """Return the names of the voters whose logs do not cover the lease's countdown, formatted for a sentence.

    Any of them may have refused a renewal without the logs showing it.
    """
    leader = expiry.node
    names = [name for name in sorted(logs.voters(since_s) - {leader}) if not logs.has_logged(name, 0, since_s)]
    if not logs.coverage.has_no_gap(leader, since_s, expiry.at_s):
        names.append(leader)
    return listed(names) if names else ""


# -- Locks and service instances that another client took away


def taken_locks(logs: Logs) -> Iterator[Finding]:
    """Yield `lock_lost` and `service_lost` findings for losses caused by a lock break, a revoke or a delete."""
    ranges = {event.number("revision"): event for event in logs.named(KEYS_DELETED)}
    alike: dict[tuple[object, ...], list[Event]] = defaultdict(list)
    for event in filter(_is_loss, logs.named(*TAKEN)):
        deleted = ranges.get(event.number("revision")) if event.name not in (AUDITED, REVOKED) else None
        alone = event.text("lock") if event.name == AUDITED else None
        alike[event.name, event.text("user"), event.text("client"), event.host, deleted, alone].append(event)
    for events in alike.values():
        for run in runs(events, _REPEATS_S, by_node=False):
            yield taken_in(run, ranges.get(run[0].number("revision")) if run[0].name == LOCK_DELETED else None)


def taken_in(run: list[Event], deleted: Event | None) -> Finding:
    """Return the finding for a series of events in which one client ended locks or service instances.

    `deleted` is the `client.keys.deleted` event of the first of those writes, if there is one.
    """
    first = run[0]
    advice = "Check whether the work under that lock was finished."
    if not any(map(_held, run)):
        advice = "Check whether that instance has registered again."
    if first.name == AUDITED:
        did = f"broke the lock {first.text('lock').rpartition('/')[0] or first.text('lock')} ('coord locks break')"
    elif first.name == REVOKED:
        leases = len(_leases(run))
        did = f"revoked {counted(leases, 'lease')}" if leases > 1 else f"revoked the lease {first.text('lease')}"
    elif deleted is not None:
        did = f"{deletion(deleted)} (revision {int(deleted.number('revision'))})"
        if deleted.number("keys") > sum(len(locks_of(one) + one.texts("services")) for one in run):
            advice += f" {revert_advice(deleted)}"
    else:
        did = "deleted a key" if len(run) == 1 else "deleted keys"
        did += " in a transaction" if first.text("operation") == "txn" else ""
        did += f" (revision {int(first.number('revision'))})"
    holders = [_client(one.text("holder"), one.text("holder_peer")) for one in run]
    # Before 0.8, log lines did not distinguish locks that were held from locks that were only waited for.
    if "awaited" in first.line:
        result = f", so {listed(holders)} lost {_lost(run)}."
    else:
        result = f". That ended what held or awaited {_lost(run)}."
    return _finding([*run, *([deleted] if deleted else [])], first.at_s, sentence_about(first, did) + result, advice)


# -- Losses that only the holding client has reported


def reported_losses(logs: Logs) -> Iterator[Finding]:
    """Yield `lock_lost` and `service_lost` findings for losses that are known only from the client's report.

    No node logs such a loss itself, because the client gave up its lease before it expired.
    """
    seen = {event.text("lease") for event in logs.named(*EXPIRIES, *TAKEN)}
    alike: dict[tuple[str, str], list[Event]] = defaultdict(list)
    for report in logs.named(REPORTED):
        if report.text("lease") not in seen and _is_loss(report):
            alike[report.text("user"), report.text("cause")].append(report)
    for reports in alike.values():
        for run in runs(reports, _ELECTION_S, by_node=False):
            yield _reported(logs, run)


def _last_ttl(report: Event) -> Interval:
    """Return the time in which the client tried to renew its lease, before it gave up."""
    lost_s = report.at_s - report.seconds("ago_ms")
    return Interval(lost_s - report.number("ttl_s"), lost_s)


def _lost_quorum_behind(logs: Logs, report: Event) -> Finding | None:
    """Return the lost quorum that explains a client's report of unanswered renewals, if there is one.

    The quorum must have been lost for half of the TTL. A shorter outage cannot have cost the session by itself.
    """
    since_s, lost_s = _last_ttl(report)
    faults = _faults_in(logs, since_s, lost_s) if report.text("cause") == "unanswered" else []
    lost = [one for one in faults if one.kind == "quorum_lost" and one.ended_s >= since_s]
    return lost[0] if lost and _held_for_s(_intervals_of(lost), since_s, lost_s) >= (lost_s - since_s) / 2 else None


def _reported(logs: Logs, run: list[Event]) -> Finding:
    first = run[0]
    since_s, lost_s = _last_ttl(first)
    holders = listed(name for event in run for name in clients_of(event))
    user = f" (the user {first.text('user')})" if first.text("user") else ""
    cause = f"{holders}{user} reports that it lost {_lost(run)}. {_word_of(first)}"
    advice = _ADVICE_BY_CAUSE.get(first.text("cause"), CHECK_CLIENT)
    fault = None
    if first.text("cause") == "unanswered":
        faults = [one for one in _faults_in(logs, since_s, lost_s) if one.ended_s >= since_s]
        fault = _lost_quorum_behind(logs, first)
        outages = _outages_in(logs, since_s, lost_s)
        away = _intervals_of(outages) or _downtime_before_logs(logs, first)
        if fault is not None:
            cause += " The cluster had no quorum in that time."
            advice = _MEND_OUTAGE
        elif _held_for_s(away, since_s, lost_s) >= first.number("ttl_s") / 2 > 0:
            # As for an expired lease, the outage is blamed only if it lasted at least half of the TTL. A shorter one
            # cannot have cost the session by itself.
            fault = max(outages, key=lambda one: _held_for_s(list(one.intervals), since_s, lost_s), default=None)
            cause += f" The cluster was away: {first.node} did not answer in that time."
            advice = _MEND_OUTAGE
        elif faults:
            cause += f" {listed(sorted({name for one in faults for name in one.away}))} had a fault in that time."
            fault = faults[-1]
    # The time of the loss comes from the client and is not verified, so do not let it date the incident before the
    # start of the logs.
    return _finding(run, max(since_s, logs.events[0].at_s), cause, advice, fault)


def _downtime_before_logs(logs: Logs, report: Event) -> list[Interval]:
    """Return the downtime of a single-member cluster that preceded the start of its log.

    A container's log begins with the restart, so only the `node.downtime.measured` line shows that downtime.
    """
    if logs.voters(report.at_s) != {report.node}:
        return []
    return [Interval(one.at_s - one.seconds(), one.at_s) for one in logs.named(DOWNTIME, until_s=report.at_s)[:1]]
