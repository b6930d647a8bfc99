"""Sums up whose requests take the time of the main loop.

A slow request names a victim as readily as its cause, and traffic does not show a small request that costs much. So
the parts report each costly step here, from times that they take anyway. An ordinary request never comes here.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Any, Final

from attrs import define, field, frozen

from coord.limits import RECENT_CLIENTS_KEPT
from coord.mvcc.auth.store import SYSTEM
from coord.node.core.ports import Sink
from coord.node.core.slow_requests import client_of, describe, first_write
from coord.protocol.entries import Frame
from coord.types import program_of

COSTLY_S: Final = 0.0005
"""Shorter steps fill the loop only in such numbers that the traffic shows their client."""
_STEP_S_MAX: Final = 0.25
"""Work is done in far shorter steps. In a longer one the process was paused, which is not the client's doing."""
_KINDS_MAX: Final = 16
"""Of one client."""


@frozen
class ClientTime:
    """The time that a program has taken. `operation` and `prefix` are those of its requests that took most."""

    client: str | None
    user: str | None
    peer: str | None
    operation: object
    prefix: object
    spent_s: float


@define
class _Spent:
    peer: str | None
    total_s: float = 0.0
    by_kind_s: defaultdict[tuple[object, object], float] = field(factory=lambda: defaultdict(float))


@define
class ClientTimes:
    """The processes and connections of one program and user count together, if they are on one host."""

    _spent: dict[tuple[str, str | None, str], _Spent] = field(factory=dict)

    def add(self, sink: Sink, code: int, arguments: Any, took_s: float) -> None:
        """Count a step of a request that took `COSTLY_S` or more."""
        if sink.login is SYSTEM:
            return
        who = client_of(sink)
        key = program_of(who["client"] or ""), who["user"], (who["peer"] or "").rsplit(":", 1)[0]
        if (spent := self._spent.get(key)) is None:
            if len(self._spent) >= RECENT_CLIENTS_KEPT:
                return
            spent = self._spent[key] = _Spent(who["peer"])
        took_s = min(took_s, _STEP_S_MAX)
        spent.total_s += took_s
        what = describe(code, arguments, None)
        kind = what["operation"], what["prefix"]
        if kind in spent.by_kind_s or len(spent.by_kind_s) < _KINDS_MAX:
            spent.by_kind_s[kind] += took_s

    def add_writes(self, sink: Sink, frame: Frame, took_s: float) -> None:
        """Count a step of an entry that has only this client's writes. The first stands for all."""
        self.add(sink, *first_write(frame), took_s)

    def take(self) -> list[ClientTime]:
        """Return the times since the last call."""
        times = [
            ClientTime(client or None, user, one.peer, *max(one.by_kind_s, key=one.by_kind_s.__getitem__), one.total_s)
            for (client, user, _), one in self._spent.items()
        ]
        self._spent.clear()
        return times
