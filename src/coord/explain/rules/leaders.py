"""Rules for the consequences of faults: leader changes, and the loss of the quorum."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from math import inf
from operator import itemgetter
from typing import Final

from coord.explain.event import Event, listed, span
from coord.explain.logs import Finding, Logs
from coord.explain.rules.downtimes import is_read_late
from coord.explain.rules.leaderless import known_down, leaderless_spans
from coord.explain.rules.outages import (
    ALMOST_TIMEOUT_S,
    LEADER_KNOWN,
    PROMPT_S,
    TIMEOUT_S,
    VOTES,
    unheard_since_s,
)
from coord.explain.rules.successors import first_stop_s, is_stopped
from coord.explain.rules.times import NEWS_S
from coord.reasons import ReasonCode

ELECTION: Final = (
    "raft.quorum.lost", "raft.transfer.started", "raft.leader.full", "raft.leader.lost", "raft.election.started",
    *VOTES, "raft.vote.received", "raft.election.lost", "raft.leader.far", *LEADER_KNOWN,
)  # fmt: skip
_NO_QUORUM: Final = ("raft.quorum.lost", "cluster.leader.missing")
_ENDED: Final = itemgetter(1)
_TOGETHER_S: Final = 60.0
_LEADER_SEARCH_S: Final = 600.0
"""How far back the logs are searched for the most recent leader."""
_REELECTION_S: Final = 10.0
"""Once enough voters are back, they are expected to elect a leader within this time."""
_ELECTION_S_MAX: Final = 30.0
_ELECTION_TERMS_MAX: Final = 3
_ELECTION_EVENTS_MAX: Final = 30
"""At most this many log events count as part of the election that led to a leader change. `_ELECTION_S_MAX` and
`_ELECTION_TERMS_MAX` limit how many seconds and terms before the change they may be."""
_CAUSE_S: Final = 2 * TIMEOUT_S
"""An election is assumed to follow the fault that caused it within this time."""
_CURRENT_S: Final = 3 * TIMEOUT_S


def lost_quorums(logs: Logs) -> Iterator[Finding]:
    """Yield a `quorum_lost` finding for each leaderless period in which faults left too few voters."""
    spans = [part for whole in leaderless_spans(logs) for part in _split_at_leaders(logs, *whole)]
    told = [one for one in logs.findings if one.kind == "quorum_lost"]
    for since_s, until_s, causes in _without_majority(logs):
        during = spans[bisect_right(spans, since_s, key=_ENDED) : bisect_left(spans, (until_s,))]
        told_s = -inf
        for began_s, ended_s in during:
            known_s = _first_leader_s(logs, max(began_s, since_s), ended_s)
            # Report a lost quorum only if the logs show for certain who the voters were: either at the start of the
            # period, or at its end if the set is the same at both times. Otherwise members that never had a vote might
            # be counted.
            is_same = logs.voters(began_s) == logs.voters(known_s)
            is_sure = logs.knows_voters(began_s) or (is_same and logs.knows_voters(known_s))
            is_told = any(one.began_s < known_s and began_s < one.ended_s for one in told)
            if is_told or not is_sure or _kept_leading(logs, began_s, known_s, causes):
                continue
            # Do not report a lost quorum for a cluster that another one has replaced, because the advice would be to
            # bring its members back.
            lost_s = max(began_s, since_s)
            if lost_s >= logs.replaced_s or is_stopped(logs, logs.voters(lost_s), lost_s):
                continue
            # End the outage when a member stops in favour of another cluster, because from then on that cluster may
            # serve the writes.
            known_s = min(known_s, first_stop_s(logs, lost_s))
            if began_s >= told_s and min(known_s, until_s) - lost_s >= ALMOST_TIMEOUT_S:
                found = _lost_quorum(logs, lost_s, known_s, until_s, causes)
                told_s = found.ended_s
                yield found


def _split_at_leaders(logs: Logs, began_s: float, ended_s: float) -> Iterator[tuple[float, float]]:
    """Yield the parts of a leaderless period, with a new part wherever a leader of that period is lost again.

    Members count as away from the start of their shutdown, but they still vote while the leader hands over. So if a
    majority is stopped at once, the outage begins with an election, and goes on when the winner loses its quorum.
    """
    term = None
    earliest_s = began_s
    for event in logs.named(*LEADER_KNOWN, "raft.leader.lost", since_s=began_s, until_s=ended_s):
        if event.name in LEADER_KNOWN:
            term = event.term
            earliest_s = event.at_s + PROMPT_S
        elif event.term == term and (lost_s := max(earliest_s, unheard_since_s(event))) < ended_s:
            yield began_s, lost_s
            began_s = lost_s
            term = None
    yield began_s, ended_s


def _first_leader_s(logs: Logs, began_s: float, ended_s: float) -> float:
    """Return the first time in the period at which a leader was known, or `ended_s` if there was none.

    A new leader proves that there was a quorum, whatever the other evidence suggests.
    """
    news = logs.named(*LEADER_KNOWN, "cluster.leader.missing", since_s=began_s, until_s=ended_s)
    news = [one for one in news if one.name == LEADER_KNOWN[1] or one.at_s >= began_s + PROMPT_S]
    return next((one.at_s for one in news if one.name in LEADER_KNOWN or one.text("ended_by") == "event"), ended_s)


def _kept_leading(logs: Logs, began_s: float, ended_s: float, causes: list[Finding]) -> bool:
    """Return whether the last leader kept running and leading throughout the period.

    A leader without a quorum steps down. If this one did not, it had a quorum, with other voters than the logs show.
    """
    known = logs.named(*LEADER_KNOWN, since_s=began_s - _LEADER_SEARCH_S, until_s=began_s)
    if not known:
        return False
    leader = _leader(logs, last := max(known, key=lambda one: one.term))
    ends = logs.named(
        "raft.leader.lost", "raft.state.restored", *_NO_QUORUM, since_s=last.at_s, until_s=ended_s + PROMPT_S
    )
    is_harmed = any(one.node == leader for one in ends) or any(
        one.node == leader for one in causes if one.ended_s > began_s
    )
    return not is_harmed and logs.coverage.ran_until(leader, began_s) >= ended_s


def _without_majority(logs: Logs) -> Iterator[tuple[float, float, list[Finding]]]:
    """Yield (start, end, faults) for each period in which the known faults left no majority of the voters."""
    faults = [one for one in logs.findings if one.away and one.kind != "quorum_lost"]
    if logs.replaced_s < inf:
        # An undated death may have the time of its member's start in the restored cluster, which could already serve.
        faults = [one for one in faults if not one.is_undated]
    edges = sorted([*((one.began_s, False, n) for n, one in enumerate(faults)),
                    *((max(one.began_s, one.ended_s), True, n) for n, one in enumerate(faults))])  # fmt: skip
    active: dict[Finding, None] = {}
    began_s = None
    causes = list[Finding]()
    for at_s, ends, number in edges:
        if ends:
            del active[faults[number]]
        else:
            active[faults[number]] = None
        voters = logs.voters(at_s)
        if 1 < len(voters) >= 2 * len(voters.difference(*(one.away for one in active))):
            began_s = at_s if began_s is None else began_s
            causes = list(dict.fromkeys([*causes, *active]))
        elif began_s is not None:
            yield began_s, at_s, causes
            began_s = None
            causes = []


def _lost_quorum(logs: Logs, began_s: float, known_s: float, until_s: float, causes: list[Finding]) -> Finding:
    """Build the `quorum_lost` finding for an outage that began at `began_s`.

    The cluster provably had no leader until `known_s`, and the faults in `causes` lasted until `until_s`.
    """
    causes = [one for one in causes if one.began_s < known_s and began_s < one.ended_s]
    # If one of the faults is intermittent, report the quorum as lost only for the period that was provably leaderless.
    # Between the fault's repeats, the same leader may have regained its quorum without any election.
    ended_s, election_s = (
        (known_s, PROMPT_S) if any(one.is_repeated for one in causes) else (max(known_s, until_s), _REELECTION_S)
    )
    back = logs.named(*LEADER_KNOWN, since_s=known_s - PROMPT_S, until_s=ended_s + election_s)[:1]
    ended_s = back[0].at_s if back else ended_s
    voters = logs.voters(began_s)
    away = sorted(voters.intersection(name for one in causes for name in one.away))
    cause = f"Without {listed(away)}, too few of the {len(voters)} voters could reach each other to form a quorum."
    if ended_s < inf:
        is_exact = ended_s < known_s + PROMPT_S and not any(one.is_unwitnessed for one in causes)
        is_exact &= any(one.began_s > began_s - _CAUSE_S for one in causes)
        cause += _pause(known_s - began_s, is_exact=is_exact)
    advice = "Keep members on hosts and networks that do not fail together, and stop only one at a time."
    dead = {one.node for one in causes if one.ended_s == inf and one.kind in ("member_died", "start_failed")}
    missing = [name for name in away if any(one.ended_s == inf and name in one.away for one in causes)]
    events = logs.named(*_NO_QUORUM, since_s=began_s, until_s=ended_s)
    events += [*back, *(one.events[0] for one in causes if one.events)]
    return Finding(
        kind="quorum_lost",
        node=None,
        began_s=began_s,
        ended_s=ended_s,
        cause=cause,
        advice=advice,
        events=events,
        members=frozenset(voters),
        away=frozenset(away),
        lasting="No write succeeds.",
        remedy=f"Bring back {listed(missing or away)}.",
        is_beyond_repair=len(voters) >= 2 * len(voters - dead),
    )


def _pause(seconds: float, *, is_exact: bool) -> str:
    return f" Writes paused for {'' if is_exact else 'at least '}{span(seconds)}."


def _follows_promptly(lost: Event, elected: Event) -> bool:
    """Return whether a member dropped its leader because another member campaigned, and `elected` followed promptly.

    Promptly means within `PROMPT_S`. The member is then taken to have been part of that election.
    """
    return lost.reason_code == ReasonCode.OTHER_CANDIDATE and elected.at_s < lost.at_s + PROMPT_S


def _failover(logs: Logs, cause: Finding, old: str, elected: Event, lost: list[Event]) -> str:
    """Return a sentence on how long writes paused before an election, or "" if the logs do not show it."""
    own = next((one for one in lost if one.node == elected.node), elected)
    # The event `elected` dates the end of the election only if the winner logged it, or a member that took part in the
    # election. Any other member can learn of the result much later, and so can one that has just resumed from a stall.
    if not (elected.name == LEADER_KNOWN[1] or (_follows_promptly(own, elected) and not is_read_late(logs, elected))):
        return ""
    # No line shows how much a leader with a stuck disk could still commit, because its followers' disks are enough.
    stuck = logs.named("raft.leader.stuck", since_s=own.at_s - TIMEOUT_S, until_s=elected.at_s)
    if any(one.node == old for one in stuck):
        return ""
    lost = [one for one in lost if logs.known_until_s(one.node, one.at_s) >= elected.at_s - PROMPT_S]
    # Estimate when writes stopped before the election. That was when half of the voters had lost the old leader, or
    # when that leader itself gave up, whichever came first.
    starts = sorted(map(unheard_since_s, lost))[(len(logs.voters(elected.at_s)) - 1) // 2 :]
    starts += [unheard_since_s(one) for one in lost if one.node == old]
    if own is not elected:
        # The old leader must have been silent before the election, because voters that still hear a leader refuse to
        # vote.
        starts.append(max(unheard_since_s(own), elected.at_s - TIMEOUT_S))
    if cause.is_down and cause.node == old:
        starts += [one.began_s for one in known_down(logs, cause) if own.at_s <= one.ended_s]
    since_s = min(starts, default=inf)
    is_exact = not cause.is_unwitnessed and cause.kind != "unknown"
    return _pause(elected.at_s - since_s, is_exact=is_exact) if since_s < elected.at_s else ""


def leader_changes(logs: Logs) -> Iterator[Finding]:
    """Add each leader change to the `costs` of the finding that caused it.

    If there is no such finding, yield `leader_moved` for a deliberate transfer, or else `unknown`.
    """
    terms: dict[int, Event] = {}
    for event in logs.named(*LEADER_KNOWN):
        # Prefer the winner's own event for each term. Clocks of distant nodes are aligned only to within the network
        # delay, so a follower can appear to know the result before the winner does.
        first = terms.setdefault(event.term, event)
        if event.name == LEADER_KNOWN[1] and event.at_s < first.at_s + PROMPT_S:
            terms[event.term] = event
    firsts = sorted(terms.values(), key=lambda event: event.at_s)
    for before, event in zip([None, *firsts], firsts, strict=False):
        since_s = max(before.at_s if before else -inf, event.at_s - _ELECTION_S_MAX)
        events = logs.named(*ELECTION, since_s=since_s, until_s=event.at_s + NEWS_S)
        events = [one for one in events if event.term - _ELECTION_TERMS_MAX <= one.term <= event.term]
        lost = [one for one in events if one.name == "raft.leader.lost" and one.at_s <= event.at_s]
        # Keep each member's last loss of a leader, and only if it led directly to this election. If another leader may
        # have come in between, the loss is not part of this change.
        lost = [one for one in {one.node: one for one in lost}.values() if _is_next(logs, one, event)]
        old = logs.name(lost[-1].text("leader")) if lost else ""
        if before and _is_next(logs, before, event):
            old = _leader(logs, before)
        if not old or (before and before.term >= event.term):
            continue
        lost_s = max((one.at_s for one in lost), default=event.at_s)
        new = _leader(logs, event)
        change = f"{new} took over from {old} as leader" if new != old else f"{new} was elected leader again"
        change += f" (term {event.term})."
        earlier = [one for one in events[-_ELECTION_EVENTS_MAX:] if one.term < event.term or one.at_s <= event.at_s]
        is_asked = any(
            one.name == "raft.transfer.started" or one.reason_code == ReasonCode.LEADER_TRANSFER for one in earlier
        )
        # A leader that is being stopped first transfers its leadership. If its own log is missing, the others see the
        # stop only after the election, so a stop just after it also counts as the cause.
        near = [one for one in logs.causes([old], lost_s) if _is_current(logs, one, lost_s)]
        is_prompt = all(_follows_promptly(one, event) for one in lost)
        if lost and is_prompt and new != old and not logs.coverage.is_whole(old, lost_s, event.at_s):
            is_asked |= any(one.kind == "member_restarted" and 0 < one.began_s - event.at_s < TIMEOUT_S for one in near)
        causes = [one for one in near if one.began_s <= event.at_s or (is_asked and one.is_down)]
        causes = [one for one in causes if not is_asked or lost_s <= one.ended_s + NEWS_S]
        far = [one for one in events if one.name == "raft.leader.far" and one.at_s > event.at_s - _CAUSE_S]
        if cause := next((one for one in causes if one.kind == "quorum_lost"), causes[0] if causes else None):
            cause.elections += [one for one in events if one.at_s >= cause.began_s - TIMEOUT_S]
            if not cause.costs and cause.kind != "quorum_lost":
                change += _failover(logs, cause, old, event, _still_lost(lost, events, event))
            cause.costs.append(change)
        elif is_asked:
            moved = f"{old} transferred leadership to {new} (term {event.term}).{_distances(far, old, new)}"
            yield Finding(
                kind="leader_moved",
                node=new,
                began_s=lost_s,
                ended_s=event.at_s,
                cause=moved,
                advice="",
                events=events,
                is_change=True,
            )
        elif lost and not logs.is_removed(old, lost_s):
            advice = f"Check the host and the network of {old}."
            if unread := sorted({old, *logs.voters(lost_s)} - logs.nodes):
                advice = f"Run 'coord explain' with the {'logs' if unread[1:] else 'log'} of {listed(unread)} too."
            summary = f"{change} Cause unknown."
            yield Finding(
                kind="unknown",
                node=None,
                began_s=lost[0].at_s,
                ended_s=event.at_s,
                cause=summary,
                advice=advice,
                events=events,
            )


def _distances(far: list[Event], old: str, new: str) -> str:
    if not far:
        return ""
    times = f"{span(far[-1].seconds())} from {old}, and {span(far[-1].seconds('to_ms'))} from {new}"
    return f" A round trip to a quorum took {times}."


def _is_next(logs: Logs, earlier: Event, elected: Event) -> bool:
    """Return whether `elected` is certainly the first election of a leader after the event `earlier`.

    That holds if their terms are consecutive, or if the log has no gap that could hide another leader in between.
    """
    return earlier.term + 1 >= elected.term or logs.coverage.is_whole(elected.node, earlier.at_s, elected.at_s)


def _is_current(logs: Logs, fault: Finding, at_s: float) -> bool:
    """Return whether a fault is reliable enough to be blamed for something that happened at `at_s`.

    It is not if its last event was long before, and its end may be hidden in a gap in the logs.
    """
    is_recent = any(one.at_s > at_s - _CURRENT_S for one in fault.events)
    return fault.ended_s < inf or is_recent or logs.would_show_end(fault, at_s)


def _still_lost(lost: list[Event], events: list[Event], elected: Event) -> list[Event]:
    found_s = {one.node: one.at_s for one in events if one.name in LEADER_KNOWN and one.term < elected.term}
    return [one for one in lost if one.at_s >= found_s.get(one.node, -inf)]


def _leader(logs: Logs, event: Event) -> str:
    return event.node if event.name == "raft.election.won" else logs.name(event.text("leader"))


def planned_ends(logs: Logs) -> list[Finding]:
    """Return the findings that merely show a clean shutdown of the whole cluster at the end of the logs."""
    stops = [one for one in logs.findings if one.kind == "member_restarted" and one.ended_s == inf]
    stops = [one for one in stops if one.began_s >= stops[-1].began_s - _TOGETHER_S]
    lasting = {name for one in logs.findings if one.ended_s == inf and one.kind == "member_died" for name in one.away}
    has_failed = any(one.kind == "start_failed" and one.ended_s == inf for one in logs.findings)
    if not stops or has_failed or logs.voters(stops[0].began_s) - lasting - {one.node for one in stops}:
        return []
    return stops + [one for one in logs.findings if one.kind == "quorum_lost" and one.began_s >= stops[0].began_s]
