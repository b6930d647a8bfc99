"""A copy of an interval that follows the cluster, for the async client."""

from __future__ import annotations

from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from coord.client.recipes.cache.state import CacheState
from coord.client.watch import Watch
from coord.errors import ClientClosed
from coord.types import KeyValue, Revision

if TYPE_CHECKING:
    from coord.client.client import Client

RELIST_PAUSE_S: Final = 0.5


class RangeCache:
    """The pairs of an interval, kept up to date by a read and a watch that starts after it.

        async with RangeCache(client, b"api/", b"api0") as live:
            while not live.kvs:
                await live.next()

    Entering reads the pairs, and raises what a read raises. After that, no error of the cluster is raised. During an
    outage, or when the watch needs compacted revisions, the copy stays as it is. `is_live` is then False until a new
    read succeeds. Only one task at a time may wait.
    """

    def __init__(self, client: Client, start: bytes, end: bytes, timeout: float | None) -> None:
        self._client = client
        self._start = start
        self._end = end
        self._timeout = timeout
        self._mirror = CacheState()
        self._watch: Watch | None = None

    async def __aenter__(self) -> Self:
        await self._list(self._timeout)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._forget()

    @property
    def kvs(self) -> dict[bytes, KeyValue]:
        """The pairs by key, with all changes that have arrived."""
        if self._watch is not None:
            self._mirror.take(self._watch.take())
        return self._mirror.kvs

    @property
    def revision(self) -> Revision:
        """The revision of the pairs, or a later one at which they were the same."""
        return self._mirror.revision

    @property
    def is_live(self) -> bool:
        """True while a node reports changes as they happen."""
        return self._watch is not None and self._watch.is_live

    async def next(self) -> None:
        """Wait until the pairs or `is_live` may have changed. Raises `ClientClosed`."""
        self._client._driver.require_own_run()
        try:
            if self._watch is not None:
                self._mirror.take(await self._watch.next_update())
                return
            await self._list(None)
        except ClientClosed:
            raise
        except Exception:
            # An old copy is better than none, and any error may pass.
            if self._watch is None:
                await self._client._driver.loop.sleep(RELIST_PAUSE_S)
            await self._forget()

    async def _list(self, timeout: float | None) -> None:
        found = await self._client.range_response(self._start, range_end=self._end, timeout=timeout)
        self._mirror.listed(found)
        # The watch starts right after the revision of the read, so nothing is missed.
        watch = self._client.watch(self._start, range_end=self._end, since=self.revision + 1, timeout=timeout)
        self._watch = await watch.__aenter__()

    async def _forget(self) -> None:
        if self._watch is not None:
            await self._watch.__aexit__(None, None, None)
            self._watch = None
