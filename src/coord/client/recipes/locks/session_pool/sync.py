"""The locks of the blocking client itself, and the sessions that it keeps for them."""

from __future__ import annotations

import math
import threading
import time
import weakref
from collections.abc import Sequence

from coord.client.program import forks
from coord.client.recipes.locks.lease.claims import HELD_HERE, TAKES_TURNS
from coord.client.recipes.locks.lease.sync import BlockingLeaseHolder
from coord.client.recipes.locks.lock.state import Block
from coord.client.recipes.locks.lock.steps import Contender
from coord.client.recipes.locks.lock.sync import AcquirableLock, BlockingLock
from coord.client.recipes.locks.session_pool.state import (
    IDLE_CHECK_S,
    Attempts,
    Blocks,
    Pooled,
    SessionKey,
    open_numbers,
)
from coord.client.recipes.outages import PAUSE_S, is_outage
from coord.client.recipes.runner.sync import POLL_S
from coord.client.sync import threads
from coord.client.sync.driver import BlockingDriver
from coord.errors import ClientClosed, CoordError, ResourceExhausted


class BlockingSessionPool:
    """Like `SessionPool`, for threads. A forked process begins without sessions."""

    def __init__(self, driver: BlockingDriver, client: object) -> None:
        self.driver = driver
        self._client = weakref.ref(client)
        self._kept: SessionKey | None = None
        self._is_closed = False
        self.reset_after_fork()
        forks.register(self)

    def reset_after_fork(self) -> None:
        """S21: the sessions, and the threads that use them, are the parent's."""
        self.lock = threads.rlock()
        self.blocks = Blocks()
        self._sessions: dict[SessionKey, Pooled[BlockingLeaseHolder, threading.Event]] = {}

    def session(self, ttl_s: int, number: int, deadline: float) -> BlockingLeaseHolder | None:
        """Return an open session, or None at the deadline. Raises the error of its grant."""
        key = SessionKey(self.driver.core.credentials.user, ttl_s, number)
        with self.lock:
            self._require_open()
            if not number:
                self._kept = key
            pooled = self._sessions.get(key)
            if pooled is None or (pooled.opened.is_set() and pooled.session.is_lost):
                pooled = Pooled(BlockingLeaseHolder(self.driver, ttl_s), threading.Event())
                # In this order, Ctrl-C cannot leave a session in the pool that nobody opens.
                threads.start(self._keep, key, pooled, name="coord session")
                self._sessions[key] = pooled
        while not pooled.opened.is_set():
            if not self.wait(pooled.opened, deadline):
                return None
        if pooled.error is not None:
            raise pooled.error
        return pooled.session

    def wait(self, event: threading.Event, deadline: float) -> bool:
        """Wait a moment for an event. Return False once the deadline has passed."""
        self._require_open()
        threads.require_threads()
        left_s = deadline - time.monotonic()
        if left_s > 0:
            event.wait(min(left_s, POLL_S))
        return left_s > 0

    def _require_open(self) -> None:
        if self._is_closed:
            raise ClientClosed("the client is closed")

    def _keep(self, key: SessionKey, pooled: Pooled[BlockingLeaseHolder, threading.Event]) -> None:
        session = pooled.session
        session._waits_at_limit = False
        try:
            session.__enter__()
            pooled.opened.set()
            while not session.lost.wait(IDLE_CHECK_S):
                # A client that the program has forgotten must not keep its lease and its connections.
                if key != self._kept or self._sessions.get(key) is not pooled or self._client() is None:
                    session._close_if_unused()
        except Exception as error:
            pooled.error = error
        finally:
            pooled.opened.set()
            with self.lock:
                if self._sessions.get(key) is pooled:
                    del self._sessions[key]

    def close(self) -> None:
        """Revoke the leases. Those for which the time does not suffice expire."""
        self._is_closed = True
        deadline = time.monotonic() + self.driver.cleanup_timeout_s
        for pooled in tuple(self._sessions.values()):
            if time.monotonic() < deadline:
                pooled.session.close()


class BlockingPooledLockContext(AcquirableLock[BlockingLock]):
    """Like `PooledLockContext`, for threads."""

    def __init__(
        self,
        pool: BlockingSessionPool,
        templates: Sequence[Contender],
        wait: float | None,
        ttl_s: int,
        releases_in_background: bool,
    ) -> None:
        super().__init__(BlockingLock, templates, wait, releases_in_background)
        self._pool = pool
        self._ttl_s = ttl_s

    def _acquire(self, block: Block[BlockingLock], deadline: float) -> BlockingLock:
        driver = self._pool.driver
        with self._pool.lock:
            self._pool.blocks.add(block, self._templates)
        attempts = Attempts(self._templates[0].name, self._wait)
        is_exclusive = self._templates[0].is_exclusive
        while True:
            number = 0 if is_exclusive else self._session_number(block, deadline)
            if number is None:
                raise attempts.timeout(HELD_HERE)
            try:
                session = self._pool.session(self._ttl_s, number, math.inf if self._tries_once else deadline)
                if session is not None:
                    return self._acquire_in(block, session, TAKES_TURNS, deadline)
            except CoordError as error:
                attempts.failed(error, was_connected=bool(driver.core.cluster_id), is_late=driver.now() >= deadline)
                if block.held is not None:
                    block.held.leave("it was given up")
                if isinstance(error, ResourceExhausted) and not is_exclusive:
                    self._await_open_session(block, deadline)
                elif is_outage(error):
                    time.sleep(max(min(PAUSE_S, deadline - driver.now()), 0))
            else:
                raise attempts.timeout(attempts.why_no_session(driver.core))

    def _session_number(self, block: Block[BlockingLock], deadline: float) -> int | None:
        woken = threading.Event()
        while True:
            with self._pool.lock:
                number = self._pool.blocks.session_number(block, self._templates[0], woken.set)
            if number is not None or not self._pool.wait(woken, deadline):
                return number

    def _await_open_session(self, block: Block[BlockingLock], deadline: float) -> None:
        pool = self._pool
        woken = threading.Event()
        with pool.lock:
            opened = open_numbers(pool._sessions, pool.driver.core.credentials.user, self._ttl_s)
            pause_s = pool.blocks.pause_after_refusal_s(block, self._templates[0], opened, woken.set)
        until = min(time.monotonic() + pause_s, deadline)
        while not woken.is_set() and pool.wait(woken, until):
            pass

    def _finish(self, block: Block[BlockingLock]) -> None:
        with self._pool.lock:
            self._pool.blocks.remove(block, self._templates)
