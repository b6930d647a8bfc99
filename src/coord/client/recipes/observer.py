"""Observes who owns an election or a lock, without taking part in it.

The observer caches the keys of all contenders, and reports the oldest as the owner.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import TYPE_CHECKING, Self

from attrs import frozen

from coord.client.clock import ends_at
from coord.client.driver import Driver
from coord.client.misuse import refuse_truth
from coord.client.recipes.cache.contents import CachedRange
from coord.client.recipes.cache.range_cache import BlockingRangeCache, RangeCache
from coord.client.sync.threads import POLL_S
from coord.client.txn import Key, key_bytes
from coord.protocol.locks import interval_of, is_contender
from coord.system import real_time
from coord.types import KeyValue, LeaseId

if TYPE_CHECKING:
    from coord.client.sync.driver import BlockingDriver


@frozen
class Owner:
    """The owner of an election or a lock.

    `fence` is its fencing token: a later owner has a higher one. `value` is the last value that it proclaimed.
    """

    key: bytes
    value: bytes
    fence: int
    lease: LeaseId


def owner_among(prefix: bytes, kvs: Iterable[KeyValue]) -> Owner | None:
    """Return the owner among the keys below `prefix`: the oldest contender, or None if there is none (S25)."""
    contenders = (kv for kv in kvs if is_contender(prefix, kv))
    first = min(contenders, key=lambda kv: kv.create_revision, default=None)
    return None if first is None else Owner(first.key, first.value, first.create_revision, first.lease)


class OwnerNews:
    """Decides which owner an observer reports next: the first that it finds, and after that each that differs."""

    def __init__(self, name: Key) -> None:
        self.prefix = key_bytes(name) + b"/"
        self.owner: Owner | None = None
        self.has_reported = False

    def advance(self, kvs: dict[bytes, KeyValue]) -> bool:
        """Set `owner` from the contenders' keys, and return whether the observer has to report that owner."""
        owner = owner_among(self.prefix, kvs.values())
        is_news = not self.has_reported or owner != self.owner
        self.owner = owner
        self.has_reported = True
        return is_news


class _Observer:
    """What the observers of both clients offer alike."""

    _cache: CachedRange

    def __init__(self, name: Key, keyword: str) -> None:
        self._news = OwnerNews(name)
        self._keyword = keyword
        self._is_entered = False
        self._was_entered = False

    def __bool__(self) -> bool:
        return self._is_entered or refuse_truth("enter it to read the owner")

    @property
    def is_stale(self) -> bool:
        """True while the cluster cannot be reached, so that the last reported owner may be out of date."""
        self._before_read()
        return not self._cache.is_live

    def _before_read(self) -> None:
        if not self._was_entered:
            raise TypeError(
                f"an observer cannot be read before it is entered: write `{self._keyword} client.observe(…) as owners:`"
            )

    def _begin(self, user: str) -> None:
        if self._is_entered:
            raise ValueError(
                f"only one {user} at a time can use this observer: create another one with client.observe()"
            )
        self._news.has_reported = False


class Observation(_Observer, AbstractAsyncContextManager["Observation"]):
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
        super().__init__(name, "async with")
        self._loop = driver.loop
        self._cache: RangeCache = RangeCache(driver, *interval_of(self._news.prefix), timeout)

    async def __aenter__(self) -> Self:
        self._begin("task")
        self._is_entered = True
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

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Owner | None:
        """Wait until the owner or its value changes, and return the owner, or None if there is none."""
        self._before_read()
        await self._loop.checkpoint()
        while not self._news.advance(self._cache.kvs):
            await self._cache.next()
        return self._news.owner


class BlockingObservation(_Observer, AbstractContextManager["BlockingObservation"]):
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

    def __init__(self, driver: BlockingDriver, name: Key, timeout: float | None) -> None:
        super().__init__(name, "with")
        self._cache: BlockingRangeCache = BlockingRangeCache(driver, *interval_of(self._news.prefix), timeout)

    def __enter__(self) -> Self:
        self._begin("thread")
        self._cache.__enter__()
        self._is_entered = self._was_entered = True
        return self

    def __exit__(self, *_: object) -> None:
        self._is_entered = False
        self._cache.__exit__()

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
        while not self._news.advance(self._cache.kvs):
            left_s = until - real_time.monotonic()
            if left_s <= 0:
                raise TimeoutError(f"the owner did not change within {timeout:g} s")
            self._cache.poll(min(left_s, POLL_S))
        return self._news.owner
