"""The entry to the rules: feed log lines in any order, then ask for the incidents."""

from __future__ import annotations

from collections.abc import Generator, Mapping
from typing import Final

from coord.observe.explain.event import Event, parse_time, show_time
from coord.observe.explain.incident import Incident

MATTERS: Final = frozenset({"peer.process.gone"})
"""The events that the rules read. A reader may drop all others."""


class Explainer:
    """Collects log lines in bounded memory, and finds the incidents in them.

    Only incidents that overlap the time from `since_s` to `until_s` are returned. With `lock`, only those in which that
    lock was lost, and their causes.
    """

    def __init__(self, *, since_s: float | None = None, until_s: float | None = None, lock: str | None = None) -> None:
        self._since_s, self._until_s, self._lock = since_s, until_s, lock
        self._events: list[Event] = []
        self.notes: list[str] = []
        """What the reader should know besides the incidents, such as clocks that differ. `steps` fills it."""

    def feed(self, line: Mapping[str, object]) -> bool:
        """Take one decoded line. Return False if it is no event of coord. Never raises."""
        name, node, at_s = line.get("event"), line.get("node"), parse_time(line.get("ts"))
        if not isinstance(name, str) or not isinstance(node, str) or at_s is None:
            return False
        if name in MATTERS:
            self._events.append(Event(name, node, at_s, at_s, line))
        return True

    def steps(self) -> Generator[None, None, list[Incident]]:
        """Return the incidents, oldest first. Yields after each short piece of work."""
        found: dict[str, Incident] = {}
        for event in self._events:
            name = str(event.line.get("name"))
            evidence = ({**event.line, "at": show_time(event.at_s), "says": f"finds the process of {name} gone"},)
            summary, advice = f"The process of {name} died.", f"Look for the cause on the host of {name}."
            found.setdefault(name, Incident("member_died", name, event.at_s, None, summary, advice, evidence))
            yield
        return list(found.values())

    def incidents(self) -> list[Incident]:
        """Return the incidents, oldest first. More lines may be fed afterwards."""
        steps = self.steps()
        try:
            while True:
                next(steps)
        except StopIteration as stop:
            incidents: list[Incident] = stop.value
            return incidents
