"""Throttles logins by serving client addresses round-robin on the thread that hashes passwords.

One hash takes 60 ms, so an attacker who tries thousands of passwords for as many users could keep everybody else from
logging in. With round-robin, other clients wait for only one of the attacker's hashes. In addition, only a few wrong
passwords per second are hashed for each address, because the thread would otherwise take a whole CPU from the node.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Callable
from typing import Any, Final

from attrs import define, field

from coord import errors
from coord.limits import LOGINS_PENDING_MAX
from coord.node.core.ports import Sink, Worker

WRONG_PER_S: Final = 2

type Job = Callable[[], Any]
type Done = Callable[[BaseException | None], None]


@define(eq=False)
class LoginThrottle:
    """A per-address fair queue in front of the password-hashing thread. It is used only from the node's event loop."""

    worker: Worker
    _waiting: dict[str, deque[tuple[Job, Done, float, Sink | None]]] = field(factory=dict)
    """The queued jobs by client address. The first address in the dict is served next."""
    _failures: Counter[str] = field(factory=Counter)
    """By client address: how many wrong passwords it has sent in the current second."""
    _count: int = 0
    _is_busy: bool = False

    def submit(self, address: str, job: Job, done: Done, deadline: float = math.inf, sink: Sink | None = None) -> None:
        """Run `job` on the worker thread when it is this address's turn, then call `done` on the event loop.

        If the deadline passes or `sink` disconnects before the job starts, `done` is called with an `ApiError`. Raises
        `ApiError` if the address already occupies half of the queue slots that other addresses leave free.
        """
        jobs = self._waiting.get(address, ())
        if len(jobs) >= LOGINS_PENDING_MAX - self._count:
            raise errors.too_many_requests()
        self._waiting.setdefault(address, deque()).append((job, done, deadline, sink))
        self._count += 1
        self._start_next()

    def count_failure(self, address: str) -> None:
        """Note that a job of this address has found a wrong password."""
        self._failures[address] += 1

    def tick(self, now: float) -> None:
        """Refuse jobs that are past their deadline, and resume the addresses that were paused after wrong passwords.

        Call this every second.
        """
        for address in list(self._waiting):
            self._refuse(address, lambda deadline, _: deadline <= now)
        self._failures.clear()
        self._start_next()

    def forget(self, sink: Sink) -> None:
        """Refuse the jobs of a connection that has gone."""
        if self._waiting and sink.login.address in self._waiting:
            self._refuse(sink.login.address, lambda _, other: other is sink)

    def _refuse(self, address: str, is_over: Callable[[float, Sink | None], bool]) -> None:
        jobs = self._waiting[address]
        over = [done for _, done, deadline, sink in jobs if is_over(deadline, sink)]
        self._waiting[address] = deque(one for one in jobs if not is_over(*one[2:]))
        if not self._waiting[address]:
            del self._waiting[address]
        self._count -= len(over)
        for done in over:
            done(
                errors.Unavailable(
                    "coord: too many logins from this address are waiting for their password check: try again"
                )
            )

    def _start_next(self) -> None:
        if self._is_busy:
            return
        address = next((one for one in self._waiting if self._failures[one] < WRONG_PER_S), None)
        if address is None:
            return
        jobs = self._waiting.pop(address)
        job, done, _, _ = jobs.popleft()
        if jobs:
            self._waiting[address] = jobs
        self._is_busy = True

        def end(error: BaseException | None) -> None:
            self._is_busy = False
            self._count -= 1
            done(error)
            self._start_next()

        self.worker.submit(job, end)
