"""A queue, for the blocking client."""

from __future__ import annotations

import time
from collections.abc import Iterable
from contextlib import AbstractContextManager, suppress

from coord.client.clock import ends_at
from coord.client.layout.queue_counts import QueueCounts
from coord.client.layout.queue_keys import checked_delay
from coord.client.program.arguments import checked
from coord.client.recipes.locks.lock.sync import BlockingLock
from coord.client.recipes.runner.bridge import run_steps
from coord.client.recipes.session.sync import BlockingSession
from coord.client.recipes.workers.queue import inspect, steps
from coord.client.recipes.workers.queue.claim import ATTEMPTS, RETRY_DELAYS_S, HeldItem, consumer_of
from coord.client.recipes.workers.queue.inspect import SetAsideItem
from coord.client.recipes.workers.queue.state import state_of
from coord.client.recipes.workers.work.sync import BlockingWorkContext
from coord.client.steps import StepsTimeout
from coord.client.sync import threads
from coord.client.sync.driver import BlockingDriver
from coord.client.txn import Key, key_bytes, value_bytes
from coord.runtime import forks


class BlockingItem(HeldItem, BlockingLock):
    """An item that this worker holds; made by `BlockingQueue.claim`. Pass it to writes as `fence=item`, like a lock."""

    def hand_back(self, *, delay: float = 0) -> None:
        """Give the item back without using an attempt. It is free again after `delay` seconds.

        Any thread may call this. The rest of the block must not work on the item: `lost` is set, and writes with its
        fence raise. The block ends without an error. Raises `LockLost` if the claim is lost already.
        """
        self.check()
        self._consumer.hand_back_delay_s = checked_delay(delay)
        self.leave("it was handed back")


class BlockingQueue:
    """A queue whose items are taken once each, in the order of the puts; made by `BlockingClient.queue`.

        jobs = client.queue("jobs")
        jobs.put(b"resize 7.png")
        job = jobs.get()

    Any number of programs may put and take. Threads that share this object take turns.

    An item that `get` has taken is gone from the cluster, and is lost if the consumer crashes. `claim` loses none.
    """

    def __init__(self, driver: BlockingDriver, name: Key) -> None:
        self._driver = driver
        self._prefix = key_bytes(name) + b"/"
        self._state = state_of(driver, driver.clock, driver.rotation.random, driver.credentials.user)
        self.reset_after_fork()
        forks.register(self)

    def reset_after_fork(self) -> None:
        """S21: the thread that holds the lock may not exist in the child."""
        self._get_lock = threads.rlock()

    def put(self, value: bytes, *, delay: float = 0) -> None:
        """Add an item at the end, or one that waits for `delay` seconds. After `OutcomeUnknown` it may be added."""
        run_steps(self._driver, steps.put(self._state, self._prefix, value_bytes(value), checked_delay(delay)))

    @checked
    def claim(
        self,
        session: BlockingSession,
        *,
        attempts: int = ATTEMPTS,
        wait: float | None = None,
        retry_delays: Iterable[float] = RETRY_DELAYS_S,
    ) -> AbstractContextManager[BlockingItem]:
        """Hold the first item while the block runs: `with queue.claim(session) as item: ...`.

        The item is gone when the block ends without an error. An error or a lost session uses one of its `attempts`.
        After the last one it moves to the queue `name/set-aside`. Ctrl-C hands it back, and uses none.

        `retry_delays` says for each attempt how many seconds the item waits after an error. The last one repeats.

        Entering waits for an item. After `wait` seconds it raises `LockTimeout`, a `TimeoutError`. If the claim
        is lost, the block raises `LockLost`, as that of a lock does. A session may hold many claims.
        """
        consumer = consumer_of(session.lease_deadline, self._state, self._prefix, attempts, retry_delays)
        return BlockingWorkContext(session, BlockingItem, consumer, wait)

    def counts(self) -> QueueCounts:
        """Return how many items wait, are delayed, run and are set aside, and the age of the oldest."""
        return run_steps(self._driver, inspect.counts(self._state, self._prefix))

    @checked
    def list_set_aside(self, *, limit: int = 100, after: Key = "") -> list[SetAsideItem]:
        """Return items that are set aside, with their last errors. For the next ones, pass the last id as `after`."""
        return run_steps(self._driver, inspect.list_set_aside(self._prefix, limit, after))

    @checked
    def put_back(self, ids: Iterable[Key] | None = None) -> int:
        """Move items that are set aside to the end of the queue, with all their attempts, and return how many.

        None means all. An id that is not set aside is skipped. So after an error, call it again.
        """
        if ids is not None and not isinstance(ids, str | bytes):
            ids = list(ids)  # a generator is the program's code
        return run_steps(self._driver, inspect.put_back(self._state, self._prefix, ids))

    def get(self, timeout: float | None = None) -> bytes:
        """Wait for the first item, remove it, and return it. It waits through any outage.

        Raises `TimeoutError` if there is no item within `timeout` seconds; None waits forever. Nothing is taken then.

        Raises `OutcomeUnknown` if it cannot find out whether it took an item: the item may be lost. Ctrl-C during the
        call can lose an item too.
        """
        until = ends_at(timeout)
        forks.count()
        # A signal handler that interrupts a waiting thread holds the lock already.
        lock = self._get_lock
        has_lock = None
        lock_timeout_s = -1 if timeout is None else max(timeout, 0.0)
        try:
            has_lock = lock.acquire(timeout=lock_timeout_s)
            if has_lock:
                return self._take_first(until)
        except StepsTimeout:
            raise TimeoutError(f"no item within {timeout:g} s") from None
        finally:
            if has_lock:
                lock.release()
            elif has_lock is None:
                # Ctrl-C may come right after the lock was acquired.
                with suppress(RuntimeError):
                    lock.release()
        raise TimeoutError(f"no item within {timeout:g} s: other threads wait for one")

    def _take_first(self, until: float) -> bytes:
        while True:
            for item in run_steps(self._driver, steps.first_items(self._state, self._prefix), until):
                # Leave time for the answer even at the deadline. Without the answer, the item could be taken and lost.
                left_s = max(until - time.monotonic(), self._driver.cleanup_timeout_s)
                is_taken = run_steps(self._driver, steps.take(self._prefix, item, min(left_s, self._driver.timeout)))
                if is_taken:
                    return item.value
                if is_taken is None:
                    # The item is still there, and must be taken before those behind it.
                    break
