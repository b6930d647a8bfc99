"""Finds gaps in a node's log that its sequence numbers do not reveal.

That happens if the last lines of a process are missing, or whole processes. Lines without a `run` can also hide a gap
where the numbers of two processes line up. Other lines then prove something that the node would have logged.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise
from math import inf
from typing import Final

from coord.explain.event import STARTED, Event
from coord.explain.logs import AT, Logs
from coord.limits import PEER_DIAL_TIMEOUT_S, PEER_HELLO_TIMEOUT_S

Gap = tuple[Event, float]
"""A gap in one node's log: the last event before the gap, and the time by which the gap has ended."""
_ANSWER_S: Final = 0.05


def hidden_gaps(logs: Logs) -> Iterator[Gap]:
    """Yield the gaps that are inferred from the content of the logs. Some may also show in the line numbers."""
    opened: dict[str, list[Event]] = defaultdict(list)
    for event in logs.named("peer.link.opened"):
        opened[logs.other(event)].append(event)
    logs_terms = bool(logs.named("raft.term.advanced"))
    for node in sorted(logs.nodes):
        # Skip `log.condition.ended` lines, because their `at_s` is the time of the last repeat, and not when they were
        # written.
        own = [one for one in logs.events_of(node) if one.seq and not one.is_end]
        yield from _skipped_boots(own)
        yield from _unlogged_links(logs, own, opened[node])
        if logs_terms:
            yield from _unlogged_terms(own)


def _skipped_boots(own: list[Event]) -> Iterator[Gap]:
    boots: dict[str, float] = {}
    restart: Gap | None = None
    for before, event in pairwise([*own[:1], *own]):
        if event.seq <= before.seq or event.text("run") != before.text("run"):
            restart = before, event.at_s
        if event.name == STARTED:
            directory = event.text("incarnation")
            boot = event.number("boot")
            if restart and boot > boots.get(directory, boot) + 1:
                yield restart
            boots[directory] = boot
            restart = None


def _gap_across(logs: Logs, own: list[Event], before: Event, at_s: float) -> Iterator[Gap]:
    """Yield the gap from `before` to the node's first event after `at_s`, unless its log ends before `at_s`."""
    place = bisect_left(own, at_s, key=AT)
    # If no later event was kept, the log may still continue with lines that the rules ignore. Those would make it look
    # complete too, so the gap then extends to the log's last line.
    until_s = own[place].at_s if place < len(own) else logs.coverage.last_s(before.node)
    if until_s >= at_s:
        yield before, until_s


def _unlogged_terms(own: list[Event]) -> Iterator[Gap]:
    entered = {one.number("to_term") for one in own if one.name == "raft.term.advanced"}
    entered |= {one.term for one in own if one.name == "raft.election.started" and one.line.get("pre") is False}
    for before, after in pairwise(one for one in own if one.term):
        if before.term < after.term and after.term not in entered:
            yield before, after.at_s
        entered.add(before.term)


def _unlogged_links(logs: Logs, own: list[Event], opened: list[Event]) -> Iterator[Gap]:
    accepted = [one for one in own if one.name == "peer.link.accepted"]
    before_s: dict[str, float] = {}
    for link in opened:
        since_s = max(link.at_s - PEER_HELLO_TIMEOUT_S, before_s.get(link.node, -inf) + _ANSWER_S)
        before_s[link.node] = link.at_s
        first = bisect_left(accepted, link.at_s - PEER_DIAL_TIMEOUT_S, key=AT)
        end = bisect_right(accepted, link.at_s + 1, key=AT)
        # The dialer may log the link well after this node accepted it, if the reply to its hello was slow. So look
        # further back, but only for an acceptance of the same dialer: a link from another member must not hide a gap.
        is_late = any(logs.other(one) == link.node for one in accepted[bisect_left(accepted, since_s, key=AT) : first])
        place = bisect_left(own, link.at_s, key=AT)
        if place and first == end and not is_late:
            yield from _gap_across(logs, own, own[place - 1], link.at_s)
