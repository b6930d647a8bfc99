"""Adds up how much time the main loop spends on the requests of each client.

The log of slow requests cannot identify a client that overloads a node, because its victims' requests are slow too.
Traffic counters miss small requests that are expensive to serve. So the parts of the node report each expensive
processing step here, using clock readings that they take anyway. Ordinary requests are never reported.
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
"""Processing steps shorter than this are not charged to a client.

A client needs so many short steps to saturate a node that its request rate gives it away."""
_STEP_S_MAX: Final = 0.25
"""A single step is charged to a client with at most this time.

Real work is split into far shorter steps, so a longer one means that the process was paused, which is not the client's
fault."""
_KINDS_MAX: Final = 16
"""At most this many distinct pairs of operation and key prefix are tracked for one client."""


@frozen
class ClientTime:
    """The time that the main loop has spent on one client program.

    `operation` and `prefix` describe the kind of request that accounts for most of that time.
    """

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
    """Accumulates loop time by client. Connections with the same program name, user and host count as one client."""

    _spent: dict[tuple[str, str | None, str], _Spent] = field(factory=dict)

    def add(self, sink: Sink, code: int, arguments: Any, took_s: float) -> None:
        """Charge the client for one processing step of a request. Callers report only steps of `COSTLY_S` or more."""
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
        """Charge the client for a step in applying a log entry that contains only this client's writes.

        The whole time is attributed to the operation and key prefix of the first write in `frame`.
        """
        self.add(sink, *first_write(frame), took_s)

    def take(self) -> list[ClientTime]:
        """Return the time that each client has used since the last call, and reset the totals."""
        times = [
            ClientTime(client or None, user, one.peer, *max(one.by_kind_s, key=one.by_kind_s.__getitem__), one.total_s)
            for (client, user, _), one in self._spent.items()
        ]
        self._spent.clear()
        return times
