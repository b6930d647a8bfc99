"""Drops the lines of clients' actions that a member logs late, when it applies writes of an earlier process.

A member that has crashed may not know that it had already applied its last entries, and one whose disk was rolled back
applies writes of any age again. It logs their actions without the names and addresses of the clients, which it no
longer knows. Such a line would give a wrong time, so it is dropped even if the first line is missing.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from math import inf
from typing import Final

from coord.observe.explain.coverage import Coverage
from coord.observe.explain.event import STARTED, Event
from coord.observe.explain.rules.actions import AUDITED, is_action
from coord.observe.explain.rules.outages import LEADER_KNOWN

_PAST_LOST: Final = "node.past.lost"
_PAST_REGAINED: Final = "node.past.regained"
_LOST_IN_REPLAY: Final = frozenset({"client", "peer", "ids_differ", "ts", "seq", "term", "role"})
_CATCH_UP_S: Final = 1.0
"""A restarted member is assumed to apply the entries that it lacks within this time after it has found a leader."""


def without_replays(events: list[Event], coverage: Coverage) -> list[Event]:
    """Return the events without those actions that repeat an earlier line, or that a member logs as it catches up."""
    catching_up = {
        *_after_restarts(events, coverage),
        # The lines at both ends of a rolled-back member's return count, because either may be missing.
        *_between(events, _PAST_LOST, _PAST_REGAINED),
        *_between(reversed(events), _PAST_REGAINED, _PAST_LOST),
    }
    seen = set()
    kept = []
    for event in events:
        # The line of a write always has the field `user`, even if it is empty.
        if (event.name == AUDITED or is_action(event.name)) and "user" in event.line:
            fields = str([field for field in event.line.items() if field[0] not in _LOST_IN_REPLAY])
            if (fields in seen or event in catching_up) and not event.text("peer"):
                continue
            seen.add(fields)
        kept.append(event)
    return kept


def _after_restarts(events: Iterable[Event], coverage: Coverage) -> Iterator[Event]:
    """Yield the events that a process logs just after it has found its first leader, unless it is a member's first.

    A gap can hide a restart, so the first leader after a gap counts too.
    """
    current_s: dict[str, float] = {}  # When each node last had nothing to catch up with.
    until_s: dict[str, float] = {}
    for event in events:
        node = event.node
        at_s = event.logged_s
        if event.name == STARTED:
            current_s[node] = at_s if event.number("boot") == 1 else -inf
        elif event.name == "raft.leader.lost":
            current_s[node] = at_s
        elif event.name in LEADER_KNOWN:
            if coverage.ran_until(node, current_s.get(node, -inf)) < at_s:
                until_s[node] = at_s + _CATCH_UP_S
            current_s[node] = at_s
        elif at_s < until_s.get(node, -inf):
            yield event


def _between(events: Iterable[Event], first: str, last: str) -> Iterator[Event]:
    """Yield each node's events from one named `first` up to one named `last`, or up to the start of a process."""
    nodes = set()
    for event in events:
        if event.name == first:
            nodes.add(event.node)
        elif event.name in (last, STARTED):
            nodes.discard(event.node)
        elif event.node in nodes:
            yield event
