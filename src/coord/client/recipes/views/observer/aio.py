"""Observes who owns a lock or an election, for the async client."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from typing import Self

from coord.client.driver import Driver
from coord.client.misuse import refuse_truth
from coord.client.recipes.cache.range_cache import RangeCache
from coord.client.recipes.views.observer.state import NOT_ENTERED, Owner, owner_among
from coord.client.txn import Key, key_bytes
from coord.protocol.locks import interval_of


class Observation(AbstractAsyncContextManager["Observation"]):
    """The owners of an election or a lock, one after the other; made by `Client.observe`.

        async with client.observe("db/primary") as owners:
            async for owner in owners:      # an Owner: key, value, fence, lease; None while there is nobody
                ...

    The first item is the current owner, or None. Each new owner and each proclaimed value is another item. A slow
    consumer gets the newest, and may miss some before it. An owner is never followed by an earlier one: its `fence` is
    always higher.

    Iteration goes on through failover and compaction. While the cluster cannot be reached there are no items, and
    `is_stale` is True.

    Only one task at a time may enter it and iterate.
    """

    def __init__(self, driver: Driver, name: Key, timeout: float | None) -> None:
        self._loop = driver.loop
        self._prefix = key_bytes(name) + b"/"
        self._cache = RangeCache(driver, *interval_of(self._prefix), timeout)
        self._is_entered = False
        self._was_entered = False
        self._last: Owner | None = None
        self._has_yielded = False

    def __bool__(self) -> bool:
        return self._is_entered or refuse_truth("enter it to read the owner")

    async def __aenter__(self) -> Self:
        if self._is_entered:
            raise ValueError("only one task at a time can use this observer: create another one with client.observe()")
        self._is_entered = True
        self._last = None
        self._has_yielded = False
        try:
            await self._cache.__aenter__()
        except BaseException:
            self._is_entered = False
            raise
        self._was_entered = True
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._cache.__aexit__()
        self._is_entered = False

    @property
    def is_stale(self) -> bool:
        """True while the cluster cannot be reached, so that the last reported owner may be out of date."""
        self._before_read()
        return not self._cache.is_live

    def _before_read(self) -> None:
        if not self._was_entered:
            raise TypeError(NOT_ENTERED.format("async with"))

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Owner | None:
        """Wait until the owner or its value changes, and return the owner, or None if there is none."""
        self._before_read()
        await self._loop.checkpoint()
        while True:
            owner = owner_among(self._prefix, self._cache.kvs.values())
            if not self._has_yielded or owner != self._last:
                self._last = owner
                self._has_yielded = True
                return owner
            await self._cache.next()
