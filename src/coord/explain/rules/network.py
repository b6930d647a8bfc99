"""Rules for network faults, in which members are running but cannot reach each other."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from functools import partial
from math import inf
from typing import Final

from coord.explain.event import LINK_UP, Event, listed, span
from coord.explain.logs import Finding, Logs
from coord.explain.rules.downtimes import STALLS
from coord.explain.rules.outages import (
    ALMOST_TIMEOUT_S,
    LEADER_KNOWN,
    PROMPT_S,
    TIMEOUT_S,
    VOTES,
    Outage,
    is_link_up,
    link_of,
    link_outages,
    raft_outages,
)
from coord.explain.rules.processes import pause_advice, was_waiting
from coord.explain.rules.refusals import is_tls_refusal
from coord.explain.rules.times import NEWS_S, REACTION_S, SETTLING_S
from coord.limits import PEER_PING_IDLE_S, PEER_PING_TIMEOUT_S
from coord.observe.event_spec import LONG_STALL_QUIET_S

_ELECTION_OVER: Final = (*LEADER_KNOWN, "raft.election.lost", "raft.term.advanced")
Link = tuple[str, str]
"""One direction of the connection between two members, as the names (sender, receiver)."""
_STALL_S_MIN: Final = 0.4
"""A stall of this length can cause an election timeout."""
_STARTING_S: Final = 2 * TIMEOUT_S
_REFUSAL_SEARCH_S: Final = 3_600.0
"""How far back to search for the line about a refused link. It can be old, because a refusal is logged only once,
however long it keeps repeating."""
_IN_FLIGHT_S: Final = 0.3
"""A message that arrives within this time after a fault began may have been sent before the fault, so it does not prove
that the link worked."""
_FIRST_VOTES_S: Final = 3.5
"""Only votes within this time after a network fault began are used to tell which directions still worked. By the time
of later votes, the fault may have changed."""
_SKEW_S: Final = 0.06
"""Even after their offsets are corrected, two nodes' clocks may differ by this much."""
_FOLLOWS_S: Final = 2.2
"""This is longer than any election timeout with the default settings, so a follower that keeps its leader for this long
must be receiving its messages."""
_AT_ONCE_S: Final = PROMPT_S / 4
_WAKE_S_MAX: Final = 60.0
"""How long after an outage to keep searching a member's log for the line that reports a stall."""


def _is_explained(logs: Logs, outage: Outage) -> bool:
    ends = (outage.sender, outage.receiver)
    if any(logs.is_removed(end, outage.events[0].at_s) for end in ends):
        return True
    first = outage.events[0]
    has_joined = logs.joined_s(first.text("member")) < inf
    if first.name == "peer.link.failed" and any(
        (one.kind == "member_added" and not has_joined)
        or (one.kind in ("member_added", "cluster_founded") and outage.ended_s <= one.ended_s + SETTLING_S)
        for one in logs.about([outage.receiver], first.at_s)
    ):
        return True  # The member had not been started yet.
    is_silent = first.text("end") == "silent"
    if _has_arrived(logs, first) or (_may_be_stale(logs, outage) if is_silent else _is_refused(logs, outage)):
        return True
    causes = [one for at_s in (outage.began_s, first.at_s) for one in logs.causes(ends, at_s) if one.away]
    if first.name.startswith("raft.") or is_silent:
        stalls = logs.named(*STALLS, since_s=first.at_s - TIMEOUT_S, until_s=first.at_s + TIMEOUT_S)
        if first.name.startswith("raft.") and any(one.node in ends and one.seconds() > _STALL_S_MIN for one in stalls):
            return True
        # A member that has just started first queries its peers, and delays Raft messages until that is done. This can
        # cause a timeout without any network fault.
        starts = logs.named("raft.state.restored", since_s=first.at_s - _STARTING_S, until_s=first.at_s)
        if first.name.startswith("raft.") and any(one.node == outage.sender and one.term for one in starts):
            return True
        # Two running members hear from each other at least once a second. So another fault explains a timeout only if
        # it was present at the time or just before.
        return any(one.began_s <= first.at_s <= logs.may_last_until_s(one) + PROMPT_S + TIMEOUT_S for one in causes)
    # An earlier fault does not explain a link that broke after that fault had ended.
    return any(outage.began_s <= one.ended_s + NEWS_S for one in causes)


def _may_be_stale(logs: Logs, outage: Outage) -> bool:
    """Return whether a link fell silent just after its witness had stalled for so long that the peer had closed it.

    A series of shorter stalls can have that effect too. Its last line has the time of its last stall.
    """
    stalls = logs.named(*STALLS, since_s=outage.began_s - PEER_PING_TIMEOUT_S, until_s=outage.began_s + PROMPT_S)
    return any(
        (one.number("count") > 1 and one.seconds() >= _STALL_S_MIN)
        or (one.at_s >= outage.began_s - TIMEOUT_S and one.seconds() >= PEER_PING_TIMEOUT_S)
        for one in stalls
        if one.node == outage.events[0].node
    )


def _has_arrived(logs: Logs, dial: Event) -> bool:
    """Return whether a failed dial did reach the other member, which shows that the network was working."""
    if dial.name != "peer.link.failed":
        return False
    # Search on both sides of the dial's time, because a member with a slow disk may log its refusal only after the
    # dialer has given up.
    refusals = logs.named("peer.hello.refused", since_s=dial.at_s - PROMPT_S, until_s=dial.at_s + PROMPT_S)
    return is_tls_refusal(dial) or any((one.node, logs.other(one)) == (logs.other(dial), dial.node) for one in refusals)


def _is_refused(logs: Logs, outage: Outage) -> bool:
    """Return whether the link was down because one member refused the other, and not because of the network."""
    at_s = outage.events[0].at_s
    ends = {outage.sender, outage.receiver}
    refusals = logs.named("peer.link.refused", since_s=at_s - _REFUSAL_SEARCH_S, until_s=at_s + PROMPT_S)
    return any({one.node, logs.other(one)} == ends and logs.end_of([one]) >= outage.began_s for one in refusals)


def broken_links(logs: Logs) -> Iterator[Finding]:
    """Yield `partition` and `one_way_link` findings for the link outages that no other finding explains.

    If a member is not known to have been running, the finding is `unknown` or `member_paused` instead.
    """
    outages = [one for one in (*link_outages(logs), *raft_outages(logs)) if not _is_explained(logs, one)]
    group: list[Outage] = []
    until_s = -inf
    for outage in sorted(outages, key=lambda one: one.began_s):
        if group and outage.began_s > until_s:
            yield from _judge(logs, group)
            group = []
        group.append(outage)
        until_s = max(until_s, outage.ended_s if outage.ended_s < inf else outage.events[-1].at_s + SETTLING_S)
    if group:
        yield from _judge(logs, group)


def _working(logs: Logs, outages: list[Outage], began_s: float, ended_s: float) -> set[Link]:
    """Return the (sender, receiver) directions that provably still worked during the outages."""
    working = set()
    until_s = min(began_s + _FIRST_VOTES_S, ended_s - PROMPT_S)
    for asked in logs.named("raft.election.started", since_s=began_s + _IN_FLIGHT_S, until_s=until_s):
        # A vote request that arrived but got no answer proves one working direction. An answered one proves nothing,
        # since the fault must have been over by then. Repeated answers are logged only once, so search from the start
        # of the fault.
        answers = logs.named("raft.vote.received", since_s=began_s + _IN_FLIGHT_S, until_s=asked.at_s + PROMPT_S)
        answered = {logs.name(one.text("voter")) for one in answers if one.node == asked.node}
        found = logs.named(*_ELECTION_OVER, since_s=asked.at_s, until_s=asked.at_s + PROMPT_S)
        is_over = asked.is_end or any(one.node == asked.node for one in found)
        if is_over or not logs.coverage.is_whole(asked.node, began_s, asked.at_s + PROMPT_S):
            continue
        for vote in logs.named(*VOTES, since_s=asked.at_s - _SKEW_S, until_s=min(asked.at_s + REACTION_S, until_s)):
            if logs.name(vote.text("candidate")) == asked.node and vote.node not in answered and not vote.is_end:
                working.add((asked.node, vote.node))
    ends: dict[Link, list[Event]] = defaultdict(list)
    for lost in logs.named("peer.link.lost", since_s=began_s, until_s=min(began_s + SETTLING_S, ended_s - PROMPT_S)):
        ends[lost.node, logs.other(lost)].append(lost)
    links = {(one.sender, one.receiver) for one in outages if one.events[0].name.startswith("peer.")}
    for sender, receiver in links:
        # The checks below draw conclusions from the absence of log lines, so the logs of both members must be complete.
        told_s = min(one.events[0].at_s for one in outages if {one.sender, one.receiver} == {sender, receiver})
        if not all(logs.coverage.is_whole(end, began_s, told_s - PROMPT_S) for end in (sender, receiver)):
            continue
        if _has_told_its_end(ends[sender, receiver], ends[receiver, sender]):
            working.add((sender, receiver))
        # Messages from `sender` to `receiver` were lost. The opposite direction worked if its link stayed up for longer
        # than a ping timeout. A shorter time is enough if `sender` is a follower that kept `receiver` as its leader,
        # since it must have been getting heartbeats. The follower must still have that leader when the link ends,
        # because a fault can begin up to a second after an idle link fell silent.
        is_quiet = not any((one.sender, one.receiver) == (receiver, sender) for one in outages)
        checked_s = began_s, began_s + _FOLLOWS_S, told_s
        keeps = is_quiet and all(_follows(logs, sender, receiver, at_s) for at_s in checked_s)
        proof_s = _FOLLOWS_S if keeps else PEER_PING_IDLE_S + PEER_PING_TIMEOUT_S + PROMPT_S
        is_seen = _stays_up(logs, (receiver, sender), began_s, max(began_s + proof_s, told_s))
        if (receiver, sender) not in links and ended_s - began_s > proof_s and is_seen:
            working.add((receiver, sender))
    return working


def _stays_up(logs: Logs, link: Link, since_s: float, until_s: float) -> bool:
    """Return whether both processes ran in this time, and neither has logged anything about this link."""
    for event in logs.named("peer.link.lost", "peer.link.failed", *LINK_UP, since_s=since_s, until_s=until_s):
        if link_of(logs, event) == link:
            return False
    return all(logs.coverage.ran_until(end, since_s) >= until_s for end in link)


def _has_told_its_end(ours: list[Event], theirs: list[Event]) -> bool:
    """Return whether one member closed its links because of silence, and the other saw them break just then.

    That proves that packets from the first member still reached the second. `ours` and `theirs` are the
    `peer.link.lost` events of the two members.
    """
    silent = [one.at_s for one in ours if one.text("end") == "silent"]
    if not silent or {one.text("end") for one in theirs} != {"broken"}:
        return False
    within_s = PROMPT_S if len(silent) == 2 else _AT_ONCE_S
    return any(abs(one.at_s - at_s) < within_s for one in theirs for at_s in silent)


def _follows(logs: Logs, node: str, leader: str, at_s: float) -> bool:
    news = reversed(logs.named(*LEADER_KNOWN, "raft.leader.lost", until_s=at_s))
    last = next((one for one in news if one.node == node), None)
    return last is not None and last.name in LEADER_KNOWN and logs.name(last.text("leader")) == leader


def _known_until_s(logs: Logs, outage: Outage) -> float:
    """Return the time up to which an outage is known to have lasted.

    This can be earlier than its `ended_s`, because the real end may be hidden in a gap in the log.
    """
    first = outage.events[0]
    whole_s = max(first.at_s, logs.coverage.whole_until(first.node, first.at_s))
    # A series of failed dials spans a gap only if the series began before that gap.
    before = [one for one in outage.events if one.at_s <= whole_s]
    return min(outage.ended_s, max([whole_s, *(one.at_s for one in outage.events if logs.start_of(one) in before)]))


def _excludes_pause(logs: Logs, name: str, outage: Outage) -> bool:
    """Return whether the log of the member `name` rules out an unnoticed pause of its process during an outage.

    It does if the log is complete enough that it would show a stall, or anything else that kept the member silent.
    """
    first = outage.events[0]
    coverage = logs.coverage
    # The log must be complete from well before the outage, because a stall that closely follows another one is only
    # counted, and gets no line of its own.
    if coverage.ran_since(name, first.at_s) > outage.began_s - LONG_STALL_QUIET_S:
        return False
    # A process that resumes from a pause first handles the queued messages, and only then logs its stall. So to rule
    # out a pause, the member's log must continue for a while after the first event that it logged in the later half of
    # the outage or afterwards.
    since_s = (outage.began_s + first.at_s) / 2
    last_s = coverage.whole_until(name, since_s)
    own = [one for one in logs.events_of(name, since_s, min(last_s, outage.ended_s + _WAKE_S_MAX)) if not one.is_end]
    if not own:
        # The first lines after a pause can be of kinds that are not kept as events, such as a closed client connection.
        silent_since_s, silent_until_s = coverage.last_silence(name, last_s)
        return silent_since_s >= since_s or silent_until_s < last_s - PROMPT_S
    # A pause is also ruled out if the member's first event is that it closed a link because the peer was silent. Only a
    # running process counts the ticks of that timeout.
    return own[0].at_s < max(first.at_s, last_s - PROMPT_S) or own[0].text("end") == "silent"


def _keeps_stalling(logs: Logs, name: str, outage: Outage) -> bool:
    """Return whether a series of stalls of the member `name` was under way during an outage.

    Only the first stall of a series gets a line, so a short one can hide that the member has hardly run since.
    """
    stalls = logs.named(*STALLS, until_s=outage.events[0].at_s)
    return any(one.node == name and one.line.get("began") and logs.end_of([one]) > outage.began_s for one in stalls)


def _ran(logs: Logs, name: str, outage: Outage) -> bool:
    """Return whether a member is known to have run during an outage. Only then can the network be blamed."""
    first = outage.events[0]
    coverage = logs.coverage
    # Many short stalls can make Raft miss a member, although they are too short to end a connection.
    if not first.name.startswith("peer.") and _keeps_stalling(logs, name, outage):
        return False
    if first.node == name:
        return True
    if first.name.startswith("peer.") and _known_until_s(logs, outage) < outage.began_s + ALMOST_TIMEOUT_S:
        return False
    if was_waiting(logs, name, first.at_s) or not _excludes_pause(logs, name, outage):
        return False
    # The member's log is complete and shows no pause or restart, so the member was running. If its peer saw the link
    # break, that is not proof enough, because a running member would have logged the broken link too.
    if first.text("end") != "broken" and coverage.ran_until(name, outage.began_s) >= first.at_s + PROMPT_S:
        return True
    until_s = min(outage.ended_s - PROMPT_S, first.at_s + SETTLING_S)
    signs = logs.named("peer.link.lost", "peer.link.failed", since_s=outage.began_s, until_s=until_s)
    return first.name.startswith("peer.") and any(
        (one.node, logs.other(one)) == (name, first.node) and one.text("end") in ("silent", "broken", "")
        and coverage.has_no_gap(name, outage.began_s, one.at_s + PROMPT_S)
        and coverage.run_at(name, one.at_s)[0] <= max(outage.began_s, one.at_s if one.text("end") else -inf)
        for one in signs
    )  # fmt: skip


def _judge(logs: Logs, outages: list[Outage]) -> Iterator[Finding]:
    mute: dict[str, list[Outage]] = defaultdict(list)
    proven: list[Outage] = []
    for outage in outages:
        absent = [name for name in (outage.sender, outage.receiver) if not _ran(logs, name, outage)]
        (mute[absent[0]] if absent else proven).append(outage)
    # If the only evidence is unanswered vote requests, do not report a partition, because a vote can be late for many
    # reasons. Missing votes only show the extent of a partition for which there is other proof.
    if all(one.events[0].text("leader") and logs.name(one.events[0].text("leader")) != one.sender for one in proven):
        proven = []
    for name, missed in sorted(mute.items()):
        if not any(name in (one.sender, one.receiver) for one in proven):
            yield _without_log(logs, name, missed)
    if proven:
        yield _cut(logs, proven)


def _pairs(outages: list[Outage]) -> frozenset[frozenset[str]]:
    return frozenset(frozenset((one.sender, one.receiver)) for one in outages)


def _is_open(logs: Logs, symptom: Event) -> bool:
    return logs.coverage.is_whole(symptom.node, symptom.at_s, inf)


def _has_lost_its_end(logs: Logs, outage: Outage) -> bool:
    """Return whether an outage may lack an end only because its witness's log has a gap, or stops too early."""
    symptom = outage.events[0]
    later = logs.named("peer.link.opened", since_s=logs.coverage.last_s(symptom.node) + PROMPT_S)
    return not _is_open(logs, symptom) or any(link_of(logs, one) == (outage.sender, outage.receiver) for one in later)


def _cut(logs: Logs, outages: list[Outage]) -> Finding:
    seen = [one for one in outages if one.ended_s < inf or not _has_lost_its_end(logs, one)]
    began_s = outages[0].began_s
    ended_s = max(one.ended_s for one in seen or outages)
    # An outage whose end is missing from the log can tie a later fault to this one, which may involve other members.
    outages = [one for one in outages if one.began_s <= ended_s]
    # Use the latest start within the first second, because an idle link may have been silent for up to a second before
    # the fault began.
    began_s = max(one.began_s for one in outages if one.began_s <= began_s + 1)
    events = [event for outage in outages for event in outage.events]
    down = {(one.sender, one.receiver) for one in outages}
    pairs = _pairs(outages)
    involved = frozenset(name for pair in pairs for name in pair)
    is_timed = ended_s < inf and all(logs.is_unbroken(one.events) for one in seen)
    found = partial(
        Finding, began_s=began_s, ended_s=ended_s, events=events, members=involved, lasting="It is still ongoing.",
        links=pairs, length=f"It lasted {span(ended_s - began_s)}." if is_timed else "",
    )  # fmt: skip
    # To decide which directions between the members still worked, look only at the time before the first link was
    # restored, or an unheard leader was heard again. Messages that arrive after that say nothing about the fault.
    heard_s = (
        one.ended_s for one in outages if one.ended_s < inf and logs.name(one.events[-1].text("leader")) == one.sender
    )
    healed_s = min([ended_s, *heard_s, *(one.at_s for one in events if is_link_up(one))])
    working = _working(logs, outages, began_s, healed_s)
    one_way = {(sender, receiver) for sender, receiver in down - working if (receiver, sender) in working}
    if one_way and not any((receiver, sender) in down - working for sender, receiver in down - working):
        senders, receivers = (sorted({link[end] for link in one_way}) for end in (0, 1))
        node = senders[0] if len(senders) == 1 else receivers[0] if len(receivers) == 1 else None
        cause = f"Messages from {listed(senders)} did not reach {listed(receivers)}, but the other direction worked."
        advice = f"Check the firewall and the routes from {listed(senders)} to {listed(receivers)}."
        away = frozenset({node} if node and len(pairs) > 1 else involved & set(receivers[:1]))
        return found(kind="one_way_link", node=node, cause=cause, advice=advice, away=away)
    # The members that lost contact with the most peers form the smaller side of the partition.
    losses = Counter(name for pair in pairs for name in pair)
    apart = sorted(name for name in involved if losses[name] == max(losses.values()))
    if rest := sorted(involved.difference(apart)):
        cause = f"The network cut {listed(apart)} off from {listed(rest)}."
    else:
        cause = f"{listed(apart)} could not reach each other."
    advice = f"Check the network and the firewall between {listed([*apart, *rest])}."
    node = apart[0] if len(apart) == 1 else None
    away = frozenset(apart if rest else apart[1:])
    return found(kind="partition", node=node, cause=cause, advice=advice, away=away)


def _without_log(logs: Logs, name: str, outages: list[Outage]) -> Finding:
    """Return the finding for an unreachable member whose own log does not show whether it was running.

    Only the other members' logs can be used. The kind is `member_paused` if they prove that its process was paused, or
    else `unknown`.
    """
    began_s = outages[0].began_s
    ended_s = max(one.ended_s for one in outages)
    events = [event for outage in outages for event in outage.events]
    dials = {event.line.get("is_unanswered") is True for event in events if "is_unanswered" in event.line}
    votes = logs.named(*VOTES, since_s=began_s + NEWS_S, until_s=ended_s + PROMPT_S)
    has_campaigned = any(logs.name(vote.text("candidate")) == name for vote in votes)
    ends = {event.text("end") for event in events} - {""}
    cause = f"{name} did not answer {listed(sorted({one.events[0].node for one in outages}))}"
    # Give a duration only if a link to the member came back. If only Raft noticed the outage, it ends with the next
    # leader, which does not show that this member is back.
    is_timed = ended_s < inf and all(logs.is_unbroken(one.events) for one in outages)
    cause += f" for {span(ended_s - began_s)}." if is_timed and any(map(is_link_up, events)) else "."
    kind = "unknown"
    advice = f"Check that {name} is running and reachable"
    advice += "." if name in logs.nodes else ", and run 'coord explain' with its log too."
    is_mute = not has_campaigned and not logs.has_logged(name, began_s + 1, ended_s)
    is_missed_by_all = {one.events[0].node for one in outages} >= logs.voters(began_s) - {name}
    if dials == {True} and ends == {"silent"} and is_mute and is_missed_by_all:
        kind = "member_paused"
        advice = pause_advice(name)
        cause += (
            " Its address accepted connections, so its process was probably paused, unless there is a proxy in front "
            "of it."
        )
    else:
        cause += "".join(
            [f" A connection attempt failed with: {one.text('error')}." for one in events if one.text("error")][:1]
        )
        cause += f" Cause unknown: no log line from {name} shows whether its process or the network failed."
    alone = frozenset({name})
    unended = [one.events[0] for one in outages if one.ended_s == inf and kind == "unknown"]
    # A finding with `links` can be merged into a series of link failures. A member that is neither back nor answering
    # may have died, and the series would hide that. A break whose end may merely be missing from the log stays apart
    # too, so that the live status can end it.
    is_current = any(_is_open(logs, one) or one.node in logs.unhealthy_now for one in unended)
    is_of_link = ended_s < inf or (name in logs.answering_now and is_current)
    return Finding(
        kind=kind,
        node=name,
        began_s=began_s,
        ended_s=ended_s,
        cause=cause,
        advice=advice,
        events=events,
        members=alone,
        away=alone,
        lasting="It is still ongoing.",
        links=_pairs(outages) if kind == "unknown" and is_of_link else frozenset(),
        witnesses=frozenset(one.node for one in unended),
    )
