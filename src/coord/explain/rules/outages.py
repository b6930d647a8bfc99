"""Finds the periods in which one member received nothing from another, from link events and Raft events."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from math import inf
from typing import Final

from attrs import define

from coord.explain.event import LINK_UP, Event
from coord.explain.logs import Logs
from coord.explain.rules.times import JUST_BEFORE_S, REACTION_S
from coord.limits import PEER_PING_TIMEOUT_S
from coord.reasons import ReasonCode

LEADER_KNOWN: Final = ("raft.leader.found", "raft.election.won")
VOTES: Final = ("raft.vote.granted", "raft.vote.refused")
TIMEOUT_S: Final = 1.0
"""The default election timeout."""
PROMPT_S: Final = 0.25
"""A message normally arrives within this time. One that takes longer is assumed to have been held up by a fault."""
_SUSPECTED: Final = ReasonCode.LEADER_SUSPECTED
LEADER_UNHEARD: Final = (ReasonCode.ELECTION_TIMEOUT, _SUSPECTED)
_START_S: Final = 60.0
"""The members of a new cluster may be started this far apart. So when a link comes up for the first time, the failed
dials before that count as an outage only if they went on for at least this long."""
ALMOST_TIMEOUT_S: Final = 0.9 * TIMEOUT_S
"""An election timeout can appear this short in the logs, because it is counted in ticks."""
_UNHEARD_S_MIN: Final = 0.85
"""When a follower's election timeout fires, it has not heard from its leader for at least this long."""
_SILENCE_SEARCH_S: Final = 86_400.0
_LEADER_SEARCH_S: Final = 30.0
"""The next leader is first searched for within this time, where it is usually found. That avoids scanning all later
events."""


@define(eq=False)
class Outage:
    """A period in which the member `receiver` got no messages from the member `sender`."""

    sender: str
    receiver: str
    began_s: float
    ended_s: float
    events: list[Event]


def is_link_up(event: Event) -> bool:
    """Return whether an event shows that a link between two members was established.

    In a log without info lines, the only such evidence is the line that ends a series of failed dials.
    """
    return event.name in LINK_UP or (event.name == "peer.link.failed" and event.text("ended_by") == "event")


def link_of(logs: Logs, event: Event) -> tuple[str, str]:
    """Return the names of the dialing member and the accepting member of the link that an event is about."""
    is_inbound = event.name == "peer.link.accepted" or event.text("direction") == "in"
    return (logs.other(event), event.node) if is_inbound else (event.node, logs.other(event))


def _began_s(event: Event) -> float:
    if event.name == "peer.link.lost":
        if event.text("end") != "silent":
            return event.at_s
        return event.at_s - (event.seconds("silent_ms") or PEER_PING_TIMEOUT_S)
    return event.at_s - event.seconds()


def silent_since(logs: Logs, member: str, at_s: float) -> tuple[float, list[Event]]:
    """Return since when the other members had had no link to `member` at `at_s`, and their link-loss events."""
    lost: list[Event] = []
    names = ("peer.link.lost", "peer.link.failed", *LINK_UP)
    for event in reversed(logs.named(*names, since_s=at_s - _SILENCE_SEARCH_S, until_s=at_s - JUST_BEFORE_S)):
        if logs.other(event) == member:
            if is_link_up(event):
                break
            if event.name == "peer.link.lost":
                lost.append(event)
    # Ignore a lost link if its node's log has a gap afterwards, because the gap may hide that the link came back.
    lost = [one for one in lost if logs.coverage.has_no_gap(one.node, one.at_s, at_s)]
    return min(map(_began_s, lost), default=at_s), lost


def _link_events(logs: Logs) -> Iterator[Event]:
    """Yield the link events, except those of a connection that was accepted after its dialer had timed out.

    Such a link was never really up.
    """
    failing: dict[tuple[str, str], list[tuple[float, float]]] = defaultdict(list)
    for end in filter(is_link_up, logs.named("peer.link.failed")):
        if (start := logs.start_of(end)) is not None:
            failing[link_of(logs, end)].append((start.at_s, end.at_s - TIMEOUT_S / 2))
    is_given_up: dict[tuple[str, str], bool] = {}
    for event in logs.named("peer.link.lost", "peer.link.failed", *LINK_UP):
        link = link_of(logs, event)
        if event.name == "peer.link.accepted":
            is_given_up[link] = any(since_s < event.at_s < until_s for since_s, until_s in failing[link])
            if is_given_up[link]:
                continue
        elif link[1] == event.node and is_given_up.pop(link, False):
            continue
        yield event


def link_outages(logs: Logs) -> Iterator[Outage]:
    """Yield each period in which a link was down for longer than a quick reconnect takes.

    The two ends of a link each produce their own `Outage`.
    """
    down: dict[tuple[str, str, str], Outage] = {}
    accepted_s: dict[tuple[str, str], float] = {}
    for event in _link_events(logs):
        node = event.node
        other = logs.other(event)
        link = link_of(logs, event)
        is_inbound = link[1] == node
        if is_link_up(event):
            if is_inbound:
                accepted_s[link] = event.at_s
            for end in link:
                outage = down.get((*link, end))
                # When one member logs that a link is up again, also end the outage that the member at the other end
                # recorded, because that member's log may be truncated.
                if outage and (end == node or event.at_s > outage.events[0].at_s + PROMPT_S):
                    del down[*link, end]
                    outage.ended_s = event.at_s
                    was_up = outage.events[0].name == "peer.link.lost"
                    # If the peer closed the link deliberately and no dial failed, the reconnect was merely slow. That
                    # is not an outage.
                    is_slow = all(one.text("end") == "peer" for one in outage.events)
                    outage.events.append(event)
                    if not is_slow and outage.ended_s - outage.began_s >= (TIMEOUT_S if was_up else _START_S):
                        yield outage
        elif is_inbound and event.at_s < accepted_s.get(link, -inf) + PROMPT_S:
            # A new link from this peer was accepted a moment ago. This event is only the close of the old link that it
            # replaced, and not an outage.
            continue
        elif event.reason_code == ReasonCode.MEMBER_NOT_JOINED:
            continue  # The peer replied that it has not joined yet. It did reply, so this is not a network outage.
        elif other and event.text("end") != "local":
            down.setdefault((*link, node), Outage(*link, _began_s(event), inf, [])).events.append(event)
    for outage in down.values():
        if any(event.name == "peer.link.failed" or event.text("end") == "silent" for event in outage.events):
            yield outage


def _next_leader(logs: Logs, event: Event) -> list[Event]:
    for within_s in (_LEADER_SEARCH_S, inf):
        for later in logs.named(*LEADER_KNOWN, since_s=event.at_s, until_s=event.at_s + within_s):
            if later.node == event.node:
                return [later]
    return []


def unheard_since_s(lost: Event) -> float:
    """Return the estimated time since when a member had not heard the leader whose loss it logs in `lost`."""
    if lost.reason_code == _SUSPECTED:
        return lost.at_s - TIMEOUT_S / 2
    is_timeout = lost.reason_code in (ReasonCode.ELECTION_TIMEOUT, ReasonCode.QUORUM_UNHEARD)
    return lost.at_s - TIMEOUT_S * (is_timeout or lost.name == "raft.quorum.lost")


def _unheard_by_follower(logs: Logs, lost: Event, leader: str) -> set[str]:
    """Return the members that a follower provably could not hear when it lost its leader.

    A leader that is starved of CPU sends no heartbeats either. So if the leader was running, another voter must confirm
    that the fault was in the network.
    """
    node = lost.node
    at_s = lost.at_s
    soon = logs.named(
        "raft.election.started", "raft.vote.received", *LEADER_KNOWN, since_s=at_s, until_s=at_s + REACTION_S
    )
    own = [one for one in soon if one.node == node]
    heard = {logs.name(one.text("voter")) for one in own if one.text("voter")} - {node}
    is_alone = own and not heard and not any(one.name in LEADER_KNOWN for one in soon)
    # A follower that logged no votes after losing its leader looks isolated. It is not if it got an answer that is not
    # logged as a vote: one with a higher term, or one that came after the election had ended.
    # Nor is it if another candidate has reached it, because it may then give way, and log no further answers.
    news = logs.named("raft.term.advanced", "raft.election.lost", *VOTES, since_s=at_s, until_s=at_s + PROMPT_S)
    is_alone = is_alone and not any(one.node == node for one in news)
    if is_alone and lost.reason_code != _SUSPECTED and logs.coverage.is_whole(node, at_s, at_s + PROMPT_S):
        later = logs.named("raft.vote.received", since_s=at_s, until_s=at_s + PROMPT_S)
        return logs.voters(at_s) - {node, *(logs.name(one.text("voter")) for one in later if one.node == node)}
    near = logs.named("raft.vote.refused", "raft.quorum.lost", since_s=at_s - TIMEOUT_S, until_s=at_s + TIMEOUT_S)
    is_confirmed = any(
        one.node == leader if one.name == "raft.quorum.lost" else one.reason_code == ReasonCode.LEADER_HEARD
        for one in (*near, *own)
        # If the follower merely suspected its leader, before a full election timeout, ignore voters that refused it
        # because they still heard that leader. Even if the leader has really gone silent, some voter always heard it a
        # little later than the first one that suspects it.
        if one.name == "raft.quorum.lost" or lost.reason_code != _SUSPECTED
    )
    may_be_away = logs.coverage.ran_until(leader, at_s - TIMEOUT_S) <= at_s
    return {leader} - heard if is_confirmed or may_be_away else set()


def raft_outages(logs: Logs) -> Iterator[Outage]:
    """Yield the outages that Raft's timeouts reveal. Raft notices silence sooner than a link's pings do."""
    won_s = {event.term: event.at_s for event in logs.named(LEADER_KNOWN[1])}
    resigned_s: dict[tuple[str, int], float] = {}
    for event in logs.named("raft.leader.lost", "raft.state.restored"):
        if logs.name(event.text("leader")) in ("", event.node) and event.at_s > won_s.get(event.term, -inf):
            resigned_s.setdefault((event.node, event.term), event.at_s)
    for event in logs.named("raft.quorum.lost", "raft.leader.lost"):
        node = event.node
        at_s = event.at_s
        if event.name == "raft.quorum.lost":
            heard = set(map(logs.name, event.texts("heard")))
            # If an id in `heard` could not be resolved to a name, it may be any member, so nobody can be called
            # unheard.
            unheard = logs.voters(at_s) - {node, *heard} if heard <= logs.voters(at_s) | logs.nodes else set()
        elif event.reason_code in LEADER_UNHEARD:
            leader = logs.name(event.text("leader"))
            # Skip this event if the leader had already stepped down or restarted. It then sends no heartbeats, although
            # the network works.
            # A follower can suspect its leader without waiting for an election timeout, so no minimum silence applies
            # then.
            silent_s = 0.0 if event.reason_code == _SUSPECTED else _UNHEARD_S_MIN
            if resigned_s.get((leader, event.term), inf) < at_s - silent_s:
                continue
            unheard = _unheard_by_follower(logs, event, leader)
        else:
            continue
        back = _next_leader(logs, event)
        for sender in sorted(unheard):
            yield Outage(sender, node, unheard_since_s(event), back[0].at_s if back else inf, [event, *back])
