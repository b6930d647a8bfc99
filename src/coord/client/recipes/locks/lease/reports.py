"""Tells the cluster why sessions were lost, so that its logs have the holder's side too (S57).

A report is no call. It must not wait behind calls, count among them, or make a connection look bad.
"""

from __future__ import annotations

import atexit
import math
import threading
import time
from collections import deque
from functools import partial
from typing import Any, Final, Protocol, runtime_checkable

from coord.client.core.calls import Connection
from coord.client.core.retry import is_outage, knows
from coord.client.driver import CLEANUP_TIMEOUT_S_MIN, Driver
from coord.client.recipes.locks.lease.deadline import LeaseDeadline
from coord.errors import ApiError
from coord.protocol.lost_sessions import REASON_CHARACTERS_MAX, bounded_keys
from coord.protocol.ops import Method
from coord.runtime import forks
from coord.runtime.loop import Nursery

REPORTS_MAX: Final = 256
"""Of the reports that no node has taken yet, the newest are kept."""
RESEND_S: Final = 0.5
"""After this time without an answer, another member gets a report too. A closing client waits twice as long."""
_BACKLOGS: Final[dict[threading.Event, int]] = {}
"""For each blocking client with reports: an event that is set when it has none, and its process's count of forks."""


@atexit.register
def _await_backlogs() -> None:
    # A program often ends with its `LockLost`, and does not close its client. That may have to connect again first.
    deadline = time.monotonic() + CLEANUP_TIMEOUT_S_MIN
    for is_empty, fork_count in _BACKLOGS.copy().items():
        if fork_count == forks.count():
            is_empty.wait(max(deadline - time.monotonic(), 0.0))


@runtime_checkable
class Holder(Protocol):
    """Something that can own keys under a session."""

    def held_keys(self) -> list[bytes]:
        """Return the keys that it owns. A waiter has none."""


class _Report:
    def __init__(self, lease_deadline: LeaseDeadline, keys: list[bytes]) -> None:
        self.lease_deadline = lease_deadline
        self.keys = keys
        self.sent_at = -math.inf
        self.awaited: list[Connection] = []
        """The connections that have it, and have not answered."""

    def arguments(self) -> list[Any]:
        lost = self.lease_deadline
        # The name of a file may have bytes that are no UTF-8.
        reason = lost.why_lost.encode(errors="backslashreplace").decode()[:REASON_CHARACTERS_MAX]
        ago_ms = max(round((lost.clock() - lost.lost_at) * 1000), 0)
        return [lost.lease, str(lost.cause), reason, ago_ms, lost.ttl_s, self.keys]


class LossReports:
    """The reports of a client, until a node has taken them. `has_thread` is True for a blocking client."""

    def __init__(self, driver: Driver, nursery: Nursery, *, has_thread: bool) -> None:
        self._driver = driver
        self._nursery = nursery
        self._has_thread = has_thread
        self._backlog: deque[_Report] = deque(maxlen=REPORTS_MAX)
        self._is_empty: threading.Event | None = None
        self._is_running = False

    def add(self, lease_deadline: LeaseDeadline, keys: list[bytes]) -> None:
        """Report a lost session that held `keys`."""
        if self._driver.is_closed or lease_deadline.is_inherited:
            return
        namespace = self._driver.core.namespace
        prefix = b"" if namespace is None else namespace.prefix
        report = _Report(lease_deadline, bounded_keys([prefix + key for key in keys]))
        self._backlog.append(report)
        if self._has_thread and self._is_empty is None:
            self._is_empty = threading.Event()
            _BACKLOGS[self._is_empty] = forks.count()
        # At once, so that it leaves before the revoke that a closing client waits for.
        self._send(report)
        if not self._is_running:
            self._is_running = True
            self._nursery.start_soon(self._run)

    async def _run(self) -> None:
        try:
            while self._backlog:
                for report in tuple(self._backlog):
                    self._send(report)
                with self._driver.loop.within(RESEND_S):
                    await self._driver.changed.park()
        finally:
            self._is_running = False
            self._allow_exit()

    def _send(self, report: _Report) -> None:
        driver = self._driver
        core = driver.core
        if report.awaited and not any(one in core.connections for one in report.awaited):
            report.sent_at = -math.inf
        report.awaited = [one for one in report.awaited if one in core.connections]
        if driver.is_closed or driver.now() < report.sent_at + RESEND_S:
            return
        usable = [one for one in core.connections if not one.is_leaving]
        # An older node would count an unknown request against the limits of its user, and could warn of that.
        able = [one for one in usable if one.hello is not None and knows(one.hello, Method.SESSION_LOST)]
        if untried := [one for one in able if one not in report.awaited]:
            chosen = min(untried, key=lambda one: (one.is_degraded, one is not core.active))
            report.sent_at = driver.now()
            report.awaited.append(chosen)
            driver.send_own(chosen, Method.SESSION_LOST, report.arguments(), partial(self._answered, report, chosen))
        elif not able and any(one.is_responsive for one in usable):
            self._discard(report)

    def _answered(self, report: _Report, connection: Connection, _: object, reply: Any) -> None:
        if len(reply) > 3 and reply[3] is not None and is_outage(ApiError.from_wire(reply[3])):
            report.awaited.remove(connection)
        else:
            self._discard(report)

    def _discard(self, report: _Report) -> None:
        if report in self._backlog:
            self._backlog.remove(report)
        if not self._backlog:
            self._allow_exit()

    def _allow_exit(self) -> None:
        if self._is_empty is not None:
            del _BACKLOGS[self._is_empty]
            self._is_empty.set()
            self._is_empty = None
