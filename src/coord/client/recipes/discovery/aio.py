"""The instances of a service, for the async client."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager, suppress
from random import Random
from types import TracebackType
from typing import TYPE_CHECKING

from coord.client.recipes.cache.aio import RangeCache
from coord.client.recipes.discovery.instances import Instance
from coord.client.recipes.discovery.state import ServiceView
from coord.client.txn import Key
from coord.errors import ClientClosed
from coord.runtime.loop import Nursery
from coord.types import prefix_end

if TYPE_CHECKING:
    from coord.client.client import Client


class Discovery(ServiceView, AbstractAsyncContextManager["Discovery"]):
    """A live view of a service's instances; made by `Client.discover`.

        async with client.discover("api") as api:
            instance = api.pick()                       # an Instance: address, metadata
            with api.use() as instance: ...             # the least used one
            for instance in api: ...
            await api.changed()

    Entering reads the instances, and raises what a read raises. After that, the view follows the cluster by itself.
    During an outage it keeps the last known instances, and `is_stale` is True.

    Any number of tasks may use the view, and enter it too. It follows the cluster until the last of them has left.
    """

    def __init__(self, client: Client, nursery: Nursery, service: Key, random: Random, timeout: float | None) -> None:
        super().__init__(service, random, client.clock)
        self._how_to_enter = "async with client.discover(…) as view:"
        self._live = RangeCache(client, self._prefix, prefix_end(self._prefix), timeout)
        self._nursery = nursery
        self._driver = client._driver
        self._loop = self._driver.loop
        self._users = 0
        self._turn = self._loop.lock()
        """Held while the view starts or stops following the cluster."""
        self._scope = self._loop.scope()
        self._ended = self._loop.event()
        self._news = self._loop.event()

    async def __aenter__(self) -> Discovery:
        self._driver.require_own_run()
        async with self._turn:
            if not self._users:
                await self._live.__aenter__()
                self._how_to_enter = ""
                self._scope, self._ended = self._loop.scope(), self._loop.event()
                self._take()
                self._nursery.start_soon(self._follow)
            self._users += 1
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if not self._users:
            return
        self._driver.require_own_run()
        with self._loop.scope(shield=True):
            async with self._turn:
                self._users -= 1
                if not self._users:
                    self._scope.cancel()
                    await self._ended.wait()

    async def changed(self, since: int | None = None) -> tuple[Instance, ...]:
        """Wait until the instances have changed, and return them; several changes may come as one.

        If `version` is not `since`, it returns at once. So this loop misses no change, however long its work takes:

            known = -1
            while True:
                instances, known = await api.changed(known), api.version

        Without `since`, it waits for the next change. Raises `ClientClosed` if the view is left meanwhile.
        """
        self._driver.require_own_run()
        if not self._turn.locked():
            # A view that another task is entering needs no warning.
            self._look()
        known = self._version if since is None else since
        await self._loop.checkpoint()
        while self._version == known:
            if self._ended.is_set():
                raise ClientClosed("the view of the service was closed")
            await self._news.wait()
        return self._instances

    async def _follow(self) -> None:
        try:
            with self._scope, suppress(ClientClosed):
                while True:
                    await self._live.next()
                    self._take()
        finally:
            # A program that keeps the view still has the last list, as in an outage.
            self._note_live(False)
            await self._live.__aexit__(None, None, None)
            self._ended.set()
            self._tell()

    def _take(self) -> None:
        self._note_live(self._live.is_live)
        if self._show(self._live.kvs):
            self._tell()

    def _tell(self) -> None:
        self._news.set()
        self._news = self._loop.event()
