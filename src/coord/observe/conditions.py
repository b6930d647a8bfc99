"""Collapses the repeats of a log event into two lines: the first occurrence, and `log.condition.ended`. Pure.

A *condition* is a lasting state, such as an unreachable peer, that causes the same event again and again. The code that
detects it simply logs the event every time, and needs no state to avoid flooding the log. `events.CONDITIONS` lists the
events that are collapsed.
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
"""A repeat of a timed event is logged as a new condition, instead of only being counted, if it took at least this long
and at least twice as long as the first occurrence. Otherwise a stall that costs the leadership could be hidden behind
an earlier, harmless stall, and would never be logged if the node then died."""
_COUNT: Final = re.compile(r"\d+")
_ENDED_BY: Final = {
    ending: [event for event, condition in CONDITIONS.items() if ending in condition.until]
    for other in CONDITIONS.values()
    for ending in other.until
}

Fields = Mapping[str, Any]
"""The fields of a log event by name, with their values already formatted for the log line."""


@define
class _Lasting:
    first: Fields
    worst: Fields
    """The fields of the occurrence that took longest, or of the latest occurrence if the event has no duration."""
    began_seq: int
    began_at: float
    last_at: float
    quiet_s: float
    count: int = 1
    total_ms: float = 0.0


@define
class Conditions:
    """Tracks the ongoing conditions: log events whose repeats are being counted instead of written.

    When a condition ends, `write_end(event, fields)` is called to log its summary. Times are in seconds.
    """

    write_end: Callable[[str, Fields], None]
    last_seq: Callable[[], int]
    _lasting: dict[str, dict[Hashable, _Lasting]] = field(factory=dict)

    def begins(self, event: str, fields: Fields, now: float) -> bool:
        """Count an occurrence of an event listed in `CONDITIONS`, and return whether it begins a new condition.

        If it does, the caller must write the event as the very next log line. If not, it is a repeat and is not
        written.
        """
        condition = CONDITIONS[event]
        lasting = self._lasting.setdefault(event, {})
        key: Hashable = _key(condition, fields)
        if key not in lasting and len(lasting) >= CONDITIONS_PER_EVENT_MAX:
            # The event is already repeating with too many different field values, each of which is counted separately.
            # To bound memory, count all further variants together under one key.
            key = None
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
        """End the ongoing conditions that list the event `ending` in their `until`.

        If the `fields` of that event name a member, only the conditions about that member are ended.
        """
        for event in _ENDED_BY.get(ending, ()):
            for key, known in list(self._lasting.get(event, {}).items()):
                if _member_of(fields) in (None, _member_of(known.first)):
                    known.last_at = now
                    self._end(event, key, "event", now)

    def end_quiet(self, now: float) -> None:
        """End each ongoing condition whose event has not repeated for its `quiet_s`."""
        for event, lasting in self._lasting.items():
            for key, known in list(lasting.items()):
                if now - known.last_at >= known.quiet_s:
                    self._end(event, key, "quiet", now)

    def end_all(self, now: float) -> None:
        """End all ongoing conditions at shutdown, so that their repeat counts are logged before the process exits."""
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
        # Tools that read the log order lines by Raft term. So the summary line must get the current term and role, and
        # not those of the earlier repeat whose fields it copies.
        self.write_end(event, counts | {name: one for name, one in known.worst.items() if name not in ("term", "role")})


def _member_of(fields: Fields) -> object:
    """Return the id of the member that a log event is about. Raft's events call that field `peer`."""
    return fields.get("member", fields.get("peer"))


def _key(condition: Condition, fields: Fields) -> tuple[str, ...]:
    if condition.is_decision and not condition.by:
        return tuple(map(str, fields.values()))
    return tuple(_constant_part(name, str(fields.get(name))) for name in condition.by)


def _constant_part(name: str, text: str) -> str:
    """Return a field's value without the parts that change at every retry, so that repeats compare as equal.

    That removes the port from a `peer` address, and all numbers (such as sizes and times) from an `error` or `reason`.
    """
    if name == "peer":
        return text.rsplit(":", 1)[0]
    return _COUNT.sub("", text) if name in ("error", "reason") else text


def _took_ms(condition: Condition, fields: Fields) -> float:
    took_ms = fields.get("ms")
    return took_ms if condition.is_timed and isinstance(took_ms, float) else 0.0
