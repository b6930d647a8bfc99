"""Finds the recorded reason why a lease was not renewed.

A cause is named only if a record shows it: a refusal, a restore, an outage of at least half of the TTL, or the holder's
own report. Nothing records that a client has crashed or was cut off, so without such a record the cause is unknown.
"""

from __future__ import annotations

from functools import partial
from math import inf
from typing import Final, NamedTuple

from coord.explain.event import DOWNTIME, STARTED, Event
from coord.explain.facts import NO_QUORUM, Cause, Why
from coord.explain.logs import Finding, Interval, Logs, joined
from coord.explain.rules.changes import RESTORED
from coord.explain.rules.outages import LEADER_KNOWN, TIMEOUT_S
from coord.observe.event_file import ALIVE_S

_CLOCK_STARTED: Final = "lease.clock.started"
_ELECTION_S: Final = 5.0
"""A new leader may be elected up to this long after a fault has ended."""
_QUEUED_S: Final = 1.0
"""A renewal that has waited for the end of a fault arrives within this time."""
_AT_ONCE_S: Final = 0.1
"""A renewal that follows the end of an outage within this time is taken to have waited for that end."""
_COMMIT_S_MAX: Final = 60.0
_REFUSALS_MAX: Final = 200
"""At most this many refused requests before a lease expiry are examined as its possible cause."""
Spans = list[tuple[float, float]]
"""The result of `leaderless_spans`: the periods in which the logs prove that no leader could serve."""


class Reason(NamedTuple):
    """A cause, with the fault and the refusal that it or its circumstances rest on."""

    cause: Cause
    fault: Finding | None = None
    refusal: Event | None = None


def reason_of_expiry(logs: Logs, expiry: Event, report: Event | None, leaderless: Spans) -> Reason:
    """Return why a lease expired. `report` is what its holder has said about that, if anything."""
    said = report.text("cause") if report else ""
    refusal, is_certain = _refusal_of(logs, expiry, report, leaderless)
    if report and refusal and last_ttl(report).ended_s < refusal.at_s:
        is_certain = False  # The holder had already given up, and its last renewals were only refused afterwards.
    # A refused connection has no user, and may only have timed out. So it counts only if the holder says the same.
    is_vague = refusal is not None and refusal.name == "client.connection.refused"
    if not is_certain and said not in (("refused",) if is_vague else ("", "refused", "unanswered")):
        refusal = None
    detail = refusal.text("reason").removeprefix("etcdserver: ").rstrip(".") if refusal else ""
    change = next((one for one in logs.findings if one.kind == "access_lost" and refusal in one.events), None)
    if refusal is not None and ((is_certain and not _may_have_left(logs, refusal, expiry)) or said == "refused"):
        return Reason(Cause(why=Why.REFUSED, detail=detail), change, refusal)
    if restore := _restore_before(logs, expiry):
        return Reason(Cause(why=Why.RESTORE), restore)
    since_s = silent_since_s(logs, expiry)
    faults = _faults_in(logs, since_s, expiry.at_s)
    may_have_renewed, outage, outage_s = _outage_before(logs, expiry, faults, leaderless)
    if outage is not None and not may_have_renewed:
        return Reason(Cause(why=Why.OUTAGE, outage_s=outage_s, is_upper_bound=_is_upper_bound(logs, outage)), outage)
    if report and (lost_quorum := _lost_quorum_behind(logs, report, leaderless)):
        return Reason(Cause(why=Why.OUTAGE, detail=NO_QUORUM), lost_quorum)
    # A holder that reports `ended` has only found its lease gone, which does not say why.
    is_reported = said not in ("", "ended")
    shown = [one for one in faults if _is_shown(logs, one, since_s, expiry.at_s) or one is outage]
    cause = Cause(
        why=Why.REPORT if is_reported else Why.UNKNOWN,
        detail=said if is_reported else "",
        refused_by=refusal.node if refusal else "",
        refusal=detail,
        faulty=_members_of(logs, shown, faults),
        lacking=_lacking_lines(logs, faults, since_s, expiry),
    )
    return Reason(cause, change or outage, refusal)


def reason_of_report(logs: Logs, report: Event, leaderless: Spans) -> Reason:
    """Return why a holder has lost its session, according to its report and the faults of that time."""
    said = report.text("cause")
    if said != "unanswered":
        return Reason(Cause(why=Why.REPORT, detail=said))
    if lost_quorum := _lost_quorum_behind(logs, report, leaderless):
        return Reason(Cause(why=Why.OUTAGE, detail=NO_QUORUM), lost_quorum)
    since_s, lost_s = last_ttl(report)
    faults = _faults_in(logs, since_s, lost_s)
    outages = [one for one in faults if _is_outage(logs, one)]
    away = _intervals_of(logs, outages, leaderless) or _downtime_before_logs(logs, report)
    # As for an expired lease, the outage is blamed only if it lasted at least half of the TTL. A shorter one cannot
    # have cost the session by itself.
    if _held_for_s(away, since_s, lost_s) >= report.number("ttl_s") / 2 > 0:
        longest = max(outages, key=lambda one: _held_for_s(list(one.intervals), since_s, lost_s), default=None)
        return Reason(Cause(why=Why.OUTAGE), longest)
    shown = [one for one in faults if _is_shown(logs, one, since_s, lost_s)]
    cause = Cause(why=Why.REPORT, detail=said, faulty=_members_of(logs, shown, faults))
    return Reason(cause, shown[-1] if shown else None)


def _is_shown(logs: Logs, fault: Finding, since_s: float, until_s: float) -> bool:
    """Return whether the logs show that a fault was present at some time in this period.

    A process whose death nobody has seen may have run until just before its next start.
    """
    has_begun = not fault.is_unwitnessed or fault.ended_s <= until_s + _QUEUED_S
    return has_begun and _has_lasted(logs, fault, since_s)


def _has_lasted(logs: Logs, fault: Finding, until_s: float) -> bool:
    """Return whether the logs show that a fault was not over before `until_s`.

    A fault also has no end if the logs of its witnesses stop early. It may then have been over long before.
    """
    if fault.ended_s < inf:
        return fault.ended_s >= until_s
    if any(one.at_s >= until_s - _ELECTION_S for one in fault.events):
        return True
    # A network fault has no end as long as one of its witnesses has logged none, whatever the others have seen.
    has_lost_witness = fault.links and any(logs.coverage.last_s(one.node) < until_s for one in fault.events)
    return not has_lost_witness and logs.would_show_end(fault, until_s)


def _is_upper_bound(logs: Logs, fault: Finding) -> bool:
    """Return whether an outage is counted from a process's last "still alive" timestamp, which precedes its death."""
    return _is_outage(logs, fault) and any(one.name == DOWNTIME for one in fault.events)


def _is_outage(logs: Logs, fault: Finding) -> bool:
    """Return whether a fault by itself made the whole cluster unavailable.

    Besides a lost quorum, that is any fault of all voters, because a single-member cluster gets no `quorum_lost`
    finding.
    """
    return fault.kind == "quorum_lost" or fault.away >= logs.voters(fault.began_s)


def _members_of(logs: Logs, shown: list[Finding], recent: list[Finding]) -> tuple[str, ...]:
    """Return the members that had the `shown` faults, which are among the `recent` ones.

    If the cause is unknown, the fault may have been the witness's own. And a quorum can stay lost long after some of
    the missing members are back, so a member is left out if it had a fault of its own then, but has no recent one.
    """
    names: set[str] = set()
    for fault in shown:
        if fault.kind != "unknown":
            back = _with_own_fault(_faults_in(logs, fault.began_s, fault.ended_s)) - _with_own_fault(recent)
            names |= fault.away - back
    return tuple(sorted(names))


def _with_own_fault(faults: list[Finding]) -> set[str]:
    return {name for one in faults if one.kind != "quorum_lost" for name in one.away}


def _outage_before(
    logs: Logs, expiry: Event, faults: list[Finding], leaderless: Spans
) -> tuple[bool, Finding | None, float]:
    """Find an outage that may have cost the lease. Return whether that is in doubt, the fault, and its length.

    Leases do not age during a cluster outage. But a client that reaches no leader for half of its TTL may give up its
    session, so an outage that long is taken as the cause. That is in doubt if the outage is not known to have lasted
    until the lease's last countdown, because another leader may have served in between. It is also in doubt if the
    length is only an upper bound, and the real outage may have been shorter than half of the TTL.
    """
    since_s = silent_since_s(logs, expiry)
    half_s = (expiry.number("ttl_s") or expiry.seconds("silent_ms")) / 2
    # Unless the lease is older than this leader's election, it may have been granted only after the outage.
    takeovers = logs.named(_CLOCK_STARTED, since_s=since_s - _COMMIT_S_MAX, until_s=expiry.at_s)
    is_older = expiry.text("counted_from") == "election" or any(
        one.term == expiry.term and _was_granted_before(expiry, one) for one in takeovers
    )
    queued_s = _QUEUED_S if is_older else _AT_ONCE_S

    def may_have_renewed(fault: Finding, ended_s: float, outage_s: float) -> bool:
        # A renewal that has waited for less than the TTL may have been answered in time.
        has_waited = not _is_inherited(expiry) and since_s > ended_s - _AT_ONCE_S
        if ended_s < since_s - queued_s or (has_waited and outage_s < 2 * half_s):
            return True
        return _is_upper_bound(logs, fault) and outage_s - ALIVE_S < half_s

    outages = [
        (may_have_renewed(one, ended_s, outage_s), one, outage_s)
        for one in faults
        for interval in one.intervals
        for began_s, ended_s in _unserved(logs, one, interval, expiry, leaderless)
        if began_s <= since_s + half_s and (outage_s := ended_s - began_s) >= half_s
    ]
    return min(outages, key=lambda one: (one[0], one[1].kind != "quorum_lost"), default=(False, None, 0.0))


def _lacking_lines(logs: Logs, faults: list[Finding], since_s: float, expiry: Event) -> tuple[str, ...]:
    """Return the voters whose logs do not cover the lease's countdown, and so could hide its cause."""
    leader = expiry.node
    # The cause of an inherited lease's expiry can be what led to the election, such as a restore.
    first_s = since_s - _ELECTION_S if _is_inherited(expiry) else since_s
    names = [
        name
        for name in logs.voters(since_s) - {leader}
        if not logs.has_logged(name, 0, since_s) or not _has_no_gap(logs, name, first_s, expiry.at_s)
    ]
    if (
        not logs.coverage.has_no_gap(leader, first_s, expiry.at_s)
        or (_is_inherited(expiry) and not logs.coverage.is_whole(leader, since_s - 1, expiry.at_s))
        or _follows_gap(logs, faults, expiry)
    ):
        names.append(leader)
    return tuple(sorted(names))


def _is_inherited(expiry: Event) -> bool:
    """Return True if the leader had taken over the expired lease, and never saw a renewal of that lease."""
    return expiry.text("counted_from") != "renewal"


def _was_granted_before(expiry: Event, event: Event) -> bool:
    """Return whether the expired lease existed at the log index of `event`. Release 0.10 logs neither index."""
    return 0 < expiry.number("granted_index") <= event.number("index")


def silent_since_s(logs: Logs, expiry: Event) -> float:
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


def _unserved(logs: Logs, fault: Finding, interval: Interval, expiry: Event, leaderless: Spans) -> list[Interval]:
    """Return the periods in which this `interval` of a fault left the cluster unable to renew the expired lease."""
    since_s = silent_since_s(logs, expiry)
    began_s, ended_s = interval
    # If the lease's last countdown began well after this fault ended, the lease survived the fault, which is then not
    # the cause of its expiry. Allow some slack, because a renewal that was queued in a socket is counted just after the
    # fault ends.
    if since_s > ended_s + (_ELECTION_S if _is_inherited(expiry) else _QUEUED_S):
        return []
    # The expiry was committed, so the cluster still had a quorum then. The real outage only came afterwards.
    if fault.kind == "quorum_lost" and _is_upper_bound(logs, fault) and expiry.at_s < ended_s:
        return []
    if fault.kind == "quorum_lost" or (fault.kind == "member_paused" and fault.away >= logs.voters(since_s)):
        return _proven(logs, fault, Interval(began_s, min(ended_s, expiry.at_s)), leaderless)
    terms = {one.term for one in fault.events + fault.elections if one.name in LEADER_KNOWN}
    if _is_inherited(expiry) and expiry.term in terms:
        until_s = min(since_s, ended_s + TIMEOUT_S) if fault.is_repeated else since_s
        return _proven(logs, fault, Interval(began_s, until_s), leaderless)
    # If the leader itself stalled, its expiry event has the total duration of its stalls.
    stalled_s = expiry.seconds("stalled_ms") if expiry.node in fault.away else 0
    ended_s = min(ended_s, expiry.at_s)
    return [Interval(max(began_s, ended_s - stalled_s), ended_s)]


def _proven(logs: Logs, fault: Finding, period: Interval, leaderless: Spans) -> list[Interval]:
    """Return the parts of a fault's `period` that count as an outage.

    That no line shows a leader proves nothing, because its lines may be lost. So only the time counts in which half of
    the voters are known to have been down or without a leader. A period that is given as an upper bound counts whole.
    """
    if _is_upper_bound(logs, fault):
        return [period]
    parts = (Interval(max(period.began_s, began_s), min(period.ended_s, ended_s)) for began_s, ended_s in leaderless)
    return [one for one in parts if one.began_s < one.ended_s]


def _follows_gap(logs: Logs, faults: list[Finding], expiry: Event) -> bool:
    """Return True if the lease expired under a leader that had just restarted after a downtime of unknown length.

    This applies only if that leader inherited the lease and never saw it renewed.
    """
    if not _is_inherited(expiry) or any(one.node == expiry.node and not one.is_unwitnessed for one in faults):
        return False
    before = reversed(logs.named(STARTED, *LEADER_KNOWN, until_s=expiry.at_s))
    own = (one.name for one in before if one.node == expiry.node and (one.name == STARTED or one.term < expiry.term))
    return next(own, "") == STARTED


def _restore_before(logs: Logs, expiry: Event) -> Finding | None:
    """Return the restore finding, if the logs show that the expired lease came from the restored backup.

    All leases that the restored cluster's first leader inherits do. A later leader also inherits newer leases, so the
    index of the grant must show it then, and the lease must have gone unrenewed since about the first election.
    """
    restore = next((one for one in logs.findings if one.kind == RESTORED), None)
    if restore is None or restore.began_s > expiry.at_s or not _is_inherited(expiry):
        return None
    first = next(iter(logs.named(*LEADER_KNOWN, since_s=restore.began_s)), expiry)
    is_first = logs.coverage.has_no_gap(restore.events[0].node, restore.began_s, first.at_s)
    is_early = silent_since_s(logs, expiry) < first.at_s + _ELECTION_S
    is_from_backup = is_early and _was_granted_before(expiry, restore.events[0])
    return restore if is_from_backup or (is_first and first.term == expiry.term) else None


def _may_have_left(logs: Logs, refusal: Event, expiry: Event) -> bool:
    """Return whether a restore may have ended the holder's session before it was refused.

    coord's clients, which have a name, end their sessions when they meet a restored cluster (S38).
    """
    if not refusal.text("client") or not _is_inherited(expiry):
        return False
    since_s = silent_since_s(logs, expiry)
    is_hidden = not logs.coverage.has_no_gap(expiry.node, since_s - _ELECTION_S, since_s)
    # A lease from the backup can outlive the first leader, if that leader ends before its countdown does.
    leaders = (logs.named(*LEADER_KNOWN, since_s=one.began_s)[:1] for one in logs.findings if one.kind == RESTORED)
    is_early = any(0 <= refusal.at_s - one.at_s < expiry.number("ttl_s") for first in leaders for one in first)
    return is_hidden or is_early or _restore_before(logs, expiry) is not None


def _intervals_of(logs: Logs, faults: list[Finding], leaderless: Spans) -> list[Interval]:
    return [part for one in faults for interval in one.intervals for part in _proven(logs, one, interval, leaderless)]


def _held_for_s(intervals: list[Interval], since_s: float, until_s: float) -> float:
    """Return how many seconds between `since_s` and `until_s` are covered by the intervals."""
    return sum(max(0, min(one.ended_s, until_s) - max(one.began_s, since_s)) for one in joined(intervals))


def _faults_in(logs: Logs, since_s: float, until_s: float) -> list[Finding]:
    return [
        one for one in logs.findings if one.away and one.began_s <= until_s and one.ended_s >= since_s - _ELECTION_S
    ]


def _refusal_of(logs: Logs, expiry: Event, report: Event | None, leaderless: Spans) -> tuple[Event | None, bool]:
    """Return a refused request that may explain why the lease was not renewed, or None.

    The second result says whether the refusal certainly concerned this lease.
    """
    since_s = silent_since_s(logs, expiry)
    names = "client.read.denied", "client.login.refused"
    near = logs.named(*names, since_s=since_s, until_s=expiry.at_s)[-_REFUSALS_MAX:]
    # Repeated connection refusals are logged only once, so the line can be much older than the last refusal. Search
    # further back, and check when its condition ended.
    lasting = logs.named("client.connection.refused", until_s=expiry.at_s)[-_REFUSALS_MAX:]
    near += [one for one in lasting if logs.end_of([one]) >= since_s]
    near += _refusals_before(logs, expiry, since_s, leaderless)
    if report and report.text("cause") == "refused":
        # The holder says when it was refused, which can be long before the countdown of the last leader.
        denied = logs.named("client.read.denied", since_s=last_ttl(report).began_s, until_s=report.at_s)
        near += [one for one in denied[-_REFUSALS_MAX:] if expiry.text("lease") in one.texts("leases")]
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


def _refusals_before(logs: Logs, expiry: Event, since_s: float, leaderless: Spans) -> list[Event]:
    """Return the refused renewals from before the countdown began at `since_s` that still explain the expiry.

    A new leader restarts the countdown, so a holder may be refused, exit, and lose its lease much later. Only a
    missing permission counts, because a holder can recover from an expired token or a limit. A permission can be
    granted again too, so a refusal is ignored if any change of access follows it, or if the logs could hide one.
    """
    if not _is_inherited(expiry):
        return []
    first_s = since_s - expiry.number("ttl_s")
    # No renewal can succeed without a leader, so that time does not count.
    for began_s, ended_s in reversed(leaderless):
        if began_s < since_s and ended_s > first_s:
            first_s -= min(ended_s, since_s) - began_s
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
    return all(_has_no_gap(logs, name, since_s, until_s) for name in logs.voters(since_s))


def _has_no_gap(logs: Logs, name: str, since_s: float, until_s: float) -> bool:
    """Return whether a member's log lacks no line of this period. The log of a dead member may end before it."""
    return name in logs.nodes and logs.coverage.has_no_gap(name, min(since_s, logs.coverage.last_s(name)), until_s)


def _may_end_session(refusal: Event, expiry: Event) -> bool:
    """Return whether a refused request could have caused the client's session to expire.

    Besides a refused login, connection or renewal, that includes being denied the key of its own lock, because the
    program may exit on that error before its next renewal.
    """
    is_own_key = refusal.text("key_lease") == expiry.text("lease") != ""
    return is_own_key or refusal.text("operation") in ("", "lease_keep_alive")


def last_ttl(report: Event) -> Interval:
    """Return the time in which the client tried to renew its lease, before it gave up."""
    lost_s = report.at_s - report.seconds("ago_ms")
    return Interval(lost_s - report.number("ttl_s"), lost_s)


def _lost_quorum_behind(logs: Logs, report: Event, leaderless: Spans) -> Finding | None:
    """Return the lost quorum that explains a client's report of unanswered renewals, if there is one.

    The quorum must have been lost for half of the TTL. A shorter outage cannot have cost the session by itself.
    """
    since_s, lost_s = last_ttl(report)
    faults = _faults_in(logs, since_s, lost_s) if report.text("cause") == "unanswered" else []
    lost = [one for one in faults if one.kind == "quorum_lost" and one.ended_s >= since_s]
    return (
        lost[0]
        if lost and _held_for_s(_intervals_of(logs, lost, leaderless), since_s, lost_s) >= (lost_s - since_s) / 2
        else None
    )


def _downtime_before_logs(logs: Logs, report: Event) -> list[Interval]:
    """Return the downtime of a single-member cluster that preceded the start of its log.

    A container's log begins with the restart, so only the `node.downtime.measured` line shows that downtime.
    """
    if logs.voters(report.at_s) != {report.node}:
        return []
    return [Interval(one.at_s - one.seconds(), one.at_s) for one in logs.named(DOWNTIME, until_s=report.at_s)[:1]]
