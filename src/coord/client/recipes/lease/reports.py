"""Reports to the cluster why a session was lost, so that the nodes' logs show the holder's view too (S57).

Reports bypass the client's normal request path. They must not queue behind the program's requests, be counted with
them, or make a connection look unhealthy.
"""

from __future__ import annotations

import atexit
import math
import threading
from collections import deque
from functools import partial
from typing import Any, Final, Protocol, runtime_checkable

from coord.client.core.calls import Connection
from coord.client.core.retry import is_outage
from coord.client.driver import CLEANUP_TIMEOUT_S_MIN, Driver
from coord.client.recipes.lease.deadline import LeaseDeadline
from coord.errors import ApiError
from coord.loops.loop import Nursery
from coord.protocol.lost_sessions import REASON_CHARACTERS_MAX, bounded_keys
from coord.protocol.ops import Method
from coord.system import forks, real_time

REPORTS_MAX: Final = 256
"""A client keeps at most this many reports of lost sessions that it has not yet delivered to the cluster. Beyond that,
the oldest are dropped."""
RESEND_S: Final = 0.5
"""If the report of a lost session gets no response for this many seconds, it is also sent to another member. That is
half the time for which an exiting program waits for its reports."""
_BACKLOGS: Final[dict[threading.Event, int]] = {}
"""One entry for each blocking client that has undelivered reports of lost sessions. The key is an event that is set
once they are delivered. The value is the process's fork count, so that a forked child does not wait for its parent's
reports."""


@atexit.register
def _await_backlogs() -> None:
    # A program often exits on `LockLost` without closing its client. Delay the exit briefly so that the reports of why
    # its sessions were lost reach the cluster, because the client may have to reconnect first.
    deadline = real_time.monotonic() + CLEANUP_TIMEOUT_S_MIN
    for is_empty, fork_count in _BACKLOGS.copy().items():
        if fork_count == forks.count():
            is_empty.wait(max(deadline - real_time.monotonic(), 0.0))


@runtime_checkable
class Holder(Protocol):
    """An object that can hold keys under a session, such as a lock contender. Loss reports list those keys."""

    def held_keys(self) -> list[bytes]:
        """Return the keys that this object currently holds. The list is empty while it is still waiting for a lock."""


class _Report:
    def __init__(self, lease_deadline: LeaseDeadline, keys: list[bytes]) -> None:
        self.lease_deadline = lease_deadline
        self.keys = keys
        self.sent_at = -math.inf
        self.awaited: list[Connection] = []
        """The connections on which this report of a lost session was sent, and that have not responded yet."""

    def arguments(self) -> list[Any]:
        lost = self.lease_deadline
        # The reason may contain a file name that is not valid UTF-8, so escape what cannot be encoded.
        reason = lost.why_lost.encode(errors="backslashreplace").decode()[:REASON_CHARACTERS_MAX]
        ago_ms = max(round((lost.clock() - lost.lost_at) * 1000), 0)
        return [lost.lease, str(lost.cause), reason, ago_ms, lost.ttl_s, self.keys]


class LossReports:
    """Queues a client's reports of lost sessions, and resends each until a node has received it.

    `has_thread` is True for a blocking client, whose pending reports briefly delay the exit of the interpreter.
    """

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
        # Send the report of the lost session now and not from the background task. That way it goes out before the
        # lease is revoked, which is all that a closing client waits for.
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
        if untried := [one for one in usable if one not in report.awaited]:
            chosen = min(untried, key=lambda one: (one.is_degraded, one is not core.active))
            report.sent_at = driver.now()
            report.awaited.append(chosen)
            driver.send_own(chosen, Method.SESSION_LOST, report.arguments(), partial(self._answered, report, chosen))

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
