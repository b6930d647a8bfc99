"""Rules for members that run, but do not hear each other."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from math import inf
from typing import Final

from coord.observe.explain.event import Event, listed, span
from coord.observe.explain.logs import Finding, Logs, count_of, runs
from coord.observe.explain.rules.outages import (
    LEADER_KNOWN,
    LINK_UP,
    PROMPT_S,
    VOTES,
    Outage,
    link_outages,
    raft_outages,
)
from coord.observe.explain.rules.processes import pause_advice

Link = tuple[str, str]
"""A sender and a receiver."""
_TLS_ADVICE: Final = "Renew or replace that certificate, or add its CA to the CA file. Nodes read new files themselves."


def _tls_reason(event: Event) -> str:
    text = event.text("error") or event.text("reason")
    is_tls = "certificate" in text or "speak TLS" in text or "TLS failed" in text or "versions of TLS" in text
    return text.rstrip(".") if is_tls else ""


def refused_certificates(logs: Logs) -> Iterator[Finding]:
    """`tls_refused`, for members and for callers at any port."""
    dials = [event for event in logs.named("peer.link.failed", "peer.link.refused") if _tls_reason(event)]
    members: list[Finding] = []
    for run in runs(dials, 70, by_node=False):
        # With a foreign CA both sides refuse, so the member in most pairs comes before the one that is blamed most.
        pairs = Counter(name for pair in {frozenset((one.node, logs.other(one))) for one in run} for name in pair)
        blamed = Counter(logs.other(one) if "of the other side" in _tls_reason(one) else one.node for one in run)
        name = max(sorted(pairs), key=lambda one: (pairs[one], blamed[one]))
        told = next((one for one in run if one.node != name), run[0])
        later = logs.named(*LINK_UP, since_s=run[-1].at_s - 0.01)
        back = [one for one in later if (one.node, logs.other(one)) == (run[-1].node, logs.other(run[-1]))]
        back = [one for one in back if one.name == "peer.link.opened"][:1]
        cause = f"TLS between {name} and {listed(sorted(pairs.keys() - {name}))} was refused. "
        cause += f"{told.node} says: {_tls_reason(told)}."
        alone, ended_s = frozenset({name}), back[0].at_s if back else inf
        members.append(Finding("tls_refused", name, run[0].at_s, ended_s, cause, _TLS_ADVICE, run + back, alone, alone))
    yield from members
    callers: dict[str, list[Event]] = defaultdict(list)
    for event in logs.named("client.connection.refused", "peer.connection.refused"):
        is_member = event.name.startswith("peer.") and any(
            one.began_s - 5 <= event.at_s <= one.ended_s + 5 for one in members
        )
        if _tls_reason(event) and not is_member:
            callers[event.text("peer").rpartition(":")[0]].append(event)
    for host, events in callers.items():
        for run in runs(events, 70, by_node=False):
            cause = f"TLS with a caller at {host or 'an unknown address'} failed at {listed(one.node for one in run)}: "
            cause += f"{_tls_reason(run[0])}. Refused connections: {count_of(run)}."
            yield Finding("tls_refused", None, run[0].at_s, logs.end_of(run), cause, _TLS_ADVICE, run)


def _is_explained(logs: Logs, outage: Outage) -> bool:
    ends = (outage.sender, outage.receiver)
    if any(logs.is_removed(end, outage.events[0].at_s) for end in ends):
        return True
    causes = [one for at_s in (outage.began_s, outage.events[0].at_s) for one in logs.causes(ends, at_s) if one.away]
    # A link that breaks after a fault has ended is a new symptom.
    return any(outage.began_s <= one.ended_s + 0.5 for one in causes)


def broken_links(logs: Logs) -> Iterator[Finding]:
    """`partition` and `one_way_link`, from the outages that no other finding explains."""
    outages = [one for one in (*link_outages(logs), *raft_outages(logs)) if not _is_explained(logs, one)]
    group: list[Outage] = []
    until_s = -inf
    for outage in sorted(outages, key=lambda one: one.began_s):
        if group and outage.began_s > until_s:
            yield from _judge(logs, group)
            group = []
        group.append(outage)
        until_s = max(until_s, outage.ended_s if outage.ended_s < inf else outage.events[-1].at_s + 5)
    if group:
        yield from _judge(logs, group)


def _working(logs: Logs, outages: list[Outage], began_s: float, ended_s: float) -> set[Link]:
    """Return the directions that are proven to have worked during the outages."""
    working = set()
    until_s = min(began_s + 3.5, ended_s - PROMPT_S)
    for asked in logs.named("raft.election.started", since_s=began_s + 0.3, until_s=until_s):
        for vote in logs.named(*VOTES, since_s=asked.at_s - 0.06, until_s=min(asked.at_s + 0.1, until_s)):
            if logs.name(vote.text("candidate")) == asked.node:
                working.add((asked.node, vote.node))
    ends: dict[Link, list[Event]] = defaultdict(list)
    for lost in logs.named("peer.link.lost", since_s=began_s, until_s=min(began_s + 5, ended_s - PROMPT_S)):
        ends[lost.node, logs.other(lost)].append(lost)
    links = {(one.sender, one.receiver) for one in outages if one.events[0].name.startswith("peer.")}
    for sender, receiver in links:
        if _has_told_its_end(ends[sender, receiver], ends[receiver, sender]):
            working.add((sender, receiver))
        # A link that stays up for seconds carries its pings.
        # A follower that keeps its leader hears it, and that shows sooner.
        is_quiet = not any((one.sender, one.receiver) == (receiver, sender) for one in outages)
        keeps = is_quiet and all(_follows(logs, sender, receiver, at_s) for at_s in (began_s, began_s + 2.2))
        proof_s = 2.2 if keeps else 3.5
        if (receiver, sender) not in links and ended_s - began_s > proof_s:
            working.add((receiver, sender))
    return working


def _has_told_its_end(ours: list[Event], theirs: list[Event]) -> bool:
    """Return whether a member that heard nothing gave up its links, and the other one got that news."""
    silent = [one.at_s for one in ours if one.text("end") == "silent"]
    if not silent or {one.text("end") for one in theirs} != {"broken"}:
        return False
    return len(silent) == 2 or any(abs(one.at_s - silent[0]) < PROMPT_S / 4 for one in theirs)


def _follows(logs: Logs, node: str, leader: str, at_s: float) -> bool:
    known = (one for one in reversed(logs.named(*LEADER_KNOWN, until_s=at_s)) if one.node == node)
    return next((logs.name(one.text("leader")) for one in known), "") == leader


def _judge(logs: Logs, outages: list[Outage]) -> Iterator[Finding]:
    began_s, ended_s = outages[0].began_s, max(one.ended_s for one in outages)
    # An idle link has been silent for up to a second before the fault.
    began_s = max(one.began_s for one in outages if one.began_s <= began_s + 1)
    events = [event for outage in outages for event in outage.events]
    down = {(one.sender, one.receiver) for one in outages}
    pairs = {frozenset(link) for link in down}
    involved = frozenset(name for pair in pairs for name in pair)
    lasted = "It still lasts." if ended_s == inf else f"It lasted {span(ended_s - began_s)}."
    mute = sorted(name for name in involved if not logs.has_logged(name, began_s, ended_s + 1))
    # If a witness could be the paused one, only links that closed show that the other side ran.
    if mute and all(pair.intersection(mute) for pair in pairs):
        found = [_without_log(logs, name, events, began_s, ended_s) for name in mute]
        if any(found):
            yield from filter(None, found)
            return
    working = _working(logs, outages, began_s, ended_s)
    one_way = {(sender, receiver) for sender, receiver in down - working if (receiver, sender) in working}
    if one_way and not any((receiver, sender) in down - working for sender, receiver in down - working):
        senders, receivers = (sorted({link[end] for link in down - working}) for end in (0, 1))
        node = senders[0] if len(senders) == 1 else receivers[0] if len(receivers) == 1 else None
        cause = f"Messages from {listed(senders)} did not reach {listed(receivers)}, but the other direction worked."
        advice = f"Check the firewall and the routes from {listed(senders)} to {listed(receivers)}."
        away = frozenset({node} if node and len(pairs) > 1 else involved & set(receivers[:1]))
        yield Finding("one_way_link", node, began_s, ended_s, f"{cause} {lasted}", advice, events, involved, away)
        return
    # The smaller side is the one whose members have lost more of the others.
    losses = Counter(name for pair in pairs for name in pair)
    apart = sorted(name for name in involved if losses[name] == max(losses.values()))
    if rest := sorted(involved.difference(apart)):
        cause = f"The network cut {listed(apart)} off from {listed(rest)}."
    else:
        cause = f"{listed(apart)} could not reach each other."
    advice = f"Check the network and the firewall between {listed([*apart, *rest])}."
    node, away = apart[0] if len(apart) == 1 else None, frozenset(apart if rest else apart[1:])
    yield Finding("partition", node, began_s, ended_s, f"{cause} {lasted}", advice, events, involved, away)


def _without_log(logs: Logs, name: str, events: list[Event], began_s: float, ended_s: float) -> Finding | None:
    """Judge a member that has logged nothing meanwhile. Return None if it ran, so that the network was at fault."""
    events = [event for event in events if logs.other(event) in (name, "")]
    dials = {event.line.get("is_unanswered") is True for event in events if "is_unanswered" in event.line}
    votes = logs.named(*VOTES, since_s=began_s + 0.5, until_s=ended_s + PROMPT_S)
    has_campaigned = any(logs.name(vote.text("candidate")) == name for vote in votes)
    was_up = any(event.name == "peer.link.lost" for event in events)
    if has_campaigned or (dials == {False} and was_up and ended_s < inf):
        return None
    alone = frozenset({name})
    silence = f"{name} does not answer." if ended_s == inf else f"{name} did not answer for {span(ended_s - began_s)}."
    if ended_s < inf and not any(event.name in LINK_UP for event in events):
        # Only Raft has missed it, and has another leader now. That does not show that it is back.
        silence = f"{name} stopped answering."
    is_silent = not any(event.text("end") == "broken" or event.line.get("is_refused") is True for event in events)
    if True in dials:
        cause = f"{silence} Its host accepted connections, but its process did not run."
    elif not dials and is_silent and name in logs.nodes and ended_s == inf:
        cause = f"{silence} It logs nothing either, so its process does not run."
    else:
        errors = [f" A dial failed with: {event.text('error')}." for event in events if event.text("error")]
        cause = f"{silence}{''.join(errors[:1])} Cause unknown: there is no log of {name} for this time."
        advice = f"Check that {name} runs and can be reached, and add its log."
        return Finding("unknown", name, began_s, ended_s, cause, advice, events, alone, alone)
    return Finding("member_paused", name, began_s, ended_s, cause, pause_advice(name), events, alone, alone)
