"""Turns an event that repeats while a state lasts into two lines: its first, and `log.condition.ended`. Pure.

The parts of a node log such an event each time, and keep no state for it. `events.CONDITIONS` says which events these
are.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Mapping
from typing import Any, Final

from attrs import define, field

from coord.limits import CONDITIONS_PER_EVENT_MAX
from coord.observe.event_spec import LONG_STALL_QUIET_S, LONG_STALL_S, Condition
from coord.observe.events import CONDITIONS

WORSE_MS_MIN: Final = 500
"""A repeat that takes this long, and twice as long as the first, begins a new condition. Else a stall that costs the
leadership could hide behind a harmless one, for good if the node then dies."""
_COUNT: Final = re.compile(r"\d+")
_ENDED_BY: Final = {
    ending: [event for event, condition in CONDITIONS.items() if ending in condition.until]
    for other in CONDITIONS.values()
    for ending in other.until
}

Fields = Mapping[str, Any]
"""The fields of an event, as they are written."""


@define
class _Lasting:
    first: Fields
    worst: Fields
    """The repeat that took longest, or else the last."""
    began_seq: int
    began_at: float
    last_at: float
    quiet_s: float
    count: int = 1
    total_ms: float = 0.0


@define
class Conditions:
    """The conditions that last now. `write_end(event, fields)` gets the end of each. Times are in seconds."""

    write_end: Callable[[str, Fields], None]
    last_seq: Callable[[], int]
    _lasting: dict[str, dict[Hashable, _Lasting]] = field(factory=dict)

    def begins(self, event: str, fields: Fields, now: float) -> bool:
        """Count an event of `CONDITIONS`. Return True if it is the first, which the caller must write next."""
        condition = CONDITIONS[event]
        lasting = self._lasting.setdefault(event, {})
        key: Hashable = _key(condition, fields)
        if key not in lasting and len(lasting) >= CONDITIONS_PER_EVENT_MAX:
            key = None  # all others share one condition
        took_ms = _took_ms(condition, fields)
        quiet_s = condition.quiet_s
        if condition.is_stall and took_ms >= LONG_STALL_S * 1000:
            key = "long"
            quiet_s = LONG_STALL_QUIET_S
        if (known := lasting.get(key)) is not None:
            if now - known.last_at >= known.quiet_s:
                self._end(event, key, "quiet", now)
            elif took_ms >= max(WORSE_MS_MIN, 2 * _took_ms(condition, known.first)):
                self._end(event, key, "worse", now)
            else:
                known.count += 1
                known.total_ms += took_ms
                known.last_at = now
                if took_ms >= _took_ms(condition, known.worst):
                    known.worst = fields
                return False
        lasting[key] = _Lasting(fields, fields, self.last_seq() + 1, now, now, quiet_s, total_ms=took_ms)
        return True

    def end_by(self, ending: str, fields: Fields, now: float) -> None:
        """End the conditions that this event ends. If it names a member, only those about that member."""
        for event in _ENDED_BY.get(ending, ()):
            for key, known in list(self._lasting.get(event, {}).items()):
                if _member_of(fields) in (None, _member_of(known.first)):
                    known.last_at = now
                    self._end(event, key, "event", now)

    def end_quiet(self, now: float) -> None:
        """End the conditions whose events have stopped."""
        for event, lasting in self._lasting.items():
            for key, known in list(lasting.items()):
                if now - known.last_at >= known.quiet_s:
                    self._end(event, key, "quiet", now)

    def end_all(self, now: float) -> None:
        """End all conditions, so that their counts are not lost with the process."""
        for event, lasting in self._lasting.items():
            for key in list(lasting):
                self._end(event, key, "shutdown", now)

    def _end(self, event: str, key: Hashable, ended_by: str, now: float) -> None:
        condition = CONDITIONS[event]
        known = self._lasting[event].pop(key)
        if known.count == 1 and condition.is_decision:
            return
        counts = {
            "condition": event,
            "began_seq": known.began_seq,
            "count": known.count,
            "lasted_ms": round((known.last_at - known.began_at) * 1000, 1),
            **({"total_ms": round(known.total_ms, 1)} if condition.is_timed else {}),
            "quiet_ms": round((now - known.last_at) * 1000, 1),
            "ended_by": ended_by,
        }
        # Readers order lines by their terms, so the end has the term of its own time.
        self.write_end(event, counts | {name: one for name, one in known.worst.items() if name not in ("term", "role")})


def _member_of(fields: Fields) -> object:
    """Raft's events call the other member `peer`."""
    return fields.get("member", fields.get("peer"))


def _key(condition: Condition, fields: Fields) -> tuple[str, ...]:
    if condition.is_decision and not condition.by:
        return tuple(map(str, fields.values()))
    return tuple(_constant_part(name, str(fields.get(name))) for name in condition.by)


def _constant_part(name: str, text: str) -> str:
    """Leave out what differs with each try: the port of a connection, and the sizes and times in a message."""
    if name == "peer":
        return text.rsplit(":", 1)[0]
    return _COUNT.sub("", text) if name in ("error", "reason") else text


def _took_ms(condition: Condition, fields: Fields) -> float:
    took_ms = fields.get("ms")
    return took_ms if condition.is_timed and isinstance(took_ms, float) else 0.0
