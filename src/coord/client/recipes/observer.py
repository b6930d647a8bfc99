"""Observes who owns a lock or an election, for the blocking client."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Self

from coord.client.clock import ends_at
from coord.client.misuse import refuse_truth
from coord.client.recipes.cache.informer import BlockingRangeCache
from coord.client.recipes.views.observer.state import NOT_ENTERED, Owner, owner_among
from coord.client.sync.driver import BlockingDriver
from coord.client.sync.portal import POLL_S
from coord.client.txn import Key, key_bytes
from coord.protocol.locks import interval_of
from coord.system import real_time


class BlockingObservation(AbstractContextManager["BlockingObservation"]):
    """The owners of an election or a lock, one after the other; made by `BlockingClient.observe`.

        with client.observe("db/primary") as owners:
            for owner in owners:            # an Owner: key, value, fence, lease; None while there is nobody
                ...

    The first item is the current owner, or None. Each new owner and each proclaimed value is another item. A slow
    consumer gets the newest, and may miss some before it. An owner is never followed by an earlier one: its `fence` is
    always higher.

    Iteration goes on through failover and compaction. While the cluster cannot be reached there are no items, and
    `is_stale` is True.

    Only one thread at a time may enter it and iterate.
    """

    _is_entered = False

    def __init__(self, driver: BlockingDriver, name: Key, timeout: float | None) -> None:
        self._prefix = key_bytes(name) + b"/"
        self._cache = BlockingRangeCache(driver, *interval_of(self._prefix), timeout)
        self._was_entered = False
        self._last: Owner | None = None
        self._has_yielded = False

    def __bool__(self) -> bool:
        return self._is_entered or refuse_truth("enter it to read the owner")

    def __enter__(self) -> Self:
        if self._is_entered:
            raise ValueError(
                "only one thread at a time can use this observer: create another one with client.observe()"
            )
        self._last = None
        self._has_yielded = False
        self._cache.__enter__()
        self._is_entered = self._was_entered = True
        return self

    def __exit__(self, *_: object) -> None:
        self._is_entered = False
        self._cache.__exit__()

    @property
    def is_stale(self) -> bool:
        """True while the cluster cannot be reached, so that the last reported owner may be out of date."""
        self._before_read()
        return not self._cache.is_live

    def _before_read(self) -> None:
        if not self._was_entered:
            raise TypeError(NOT_ENTERED.format("with"))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Owner | None:
        return self.next()

    def next(self, timeout: float | None = None) -> Owner | None:
        """Wait until the owner or its value changes, and return the owner, or None if there is none.

        The first call returns the current owner at once. Raises `TimeoutError` after `timeout` seconds, also in an
        outage; None waits forever. With `timeout=0` it returns a change that has already arrived.
        """
        until = ends_at(timeout)
        self._before_read()
        self._cache.poll(0.0)
        while True:
            owner = owner_among(self._prefix, self._cache.kvs.values())
            if not self._has_yielded or owner != self._last:
                self._last = owner
                self._has_yielded = True
                return owner
            left_s = until - real_time.monotonic()
            if left_s <= 0:
                raise TimeoutError(f"the owner did not change within {timeout:g} s")
            self._cache.poll(min(left_s, POLL_S))
