"""Settings that follow the cluster, for the async client."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager, suppress
from types import TracebackType
from typing import TYPE_CHECKING, Self

from coord.client.recipes.cache.aio import RangeCache
from coord.client.recipes.settings.state import Model, SettingsView
from coord.client.txn import Key
from coord.errors import ClientClosed
from coord.runtime.loop import Nursery
from coord.types import prefix_end

if TYPE_CHECKING:
    from coord.client.client import Client


class Settings(SettingsView[Model], AbstractAsyncContextManager["Settings[Model]"]):
    """The newest valid settings of a program, as an object of its own class; made by `Client.settings`.

        @dataclass(frozen=True)
        class Limits:
            rate: int = 100                             # the key api/rate, such as 250
            colour: str = "green"                       # the key api/colour, with or without quotes

        async with client.settings("api", Limits) as settings:
            print(settings.current.rate)
            limits = await settings.changed()

    Entering reads the settings, and raises `ValueError` if they are wrong. After that, they follow the cluster by
    themselves. Wrong ones change nothing, and are told once to the log `coord.client`. During an outage the settings
    stay as they are.

    Any number of tasks may use them, but they can be entered only once.
    """

    def __init__(self, client: Client, nursery: Nursery, name: Key, kind: type[Model], timeout: float | None) -> None:
        super().__init__(name, kind, "async with client.settings(…) as settings:")
        self._live = RangeCache(client, self._prefix, prefix_end(self._prefix), timeout)
        self._nursery = nursery
        self._driver = client._driver
        self._loop = self._driver.loop
        self._scope = self._loop.scope()
        self._ended = self._loop.event()
        self._news = self._loop.event()

    async def __aenter__(self) -> Self:
        self._require_new()
        await self._live.__aenter__()
        try:
            self._begin(self._live.kvs)
        except BaseException:
            await self._live.__aexit__(None, None, None)
            raise
        self._nursery.start_soon(self._follow)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._driver.require_own_run()
        self._scope.cancel()
        with self._loop.scope(shield=True):
            await self._ended.wait()

    async def changed(self, known: Model | None = None) -> Model:
        """Wait until the settings have changed, and return them; several changes may come as one.

        If the settings are others than `known`, it returns at once. So this loop misses no change, however long its
        work takes:

            limits = settings.current
            while True:
                limits = await settings.changed(limits)

        Raises `ClientClosed` if the settings are left meanwhile.
        """
        self._driver.require_own_run()
        current = self.current
        known = current if known is None else known
        await self._loop.checkpoint()
        while self._current == known:
            if self._ended.is_set():
                raise ClientClosed("the settings were closed")
            await self._news.wait()
        return self._current

    async def _follow(self) -> None:
        try:
            with self._scope, suppress(ClientClosed):
                while True:
                    await self._live.next()
                    if self._show(self._live.kvs):
                        self._tell()
        finally:
            await self._live.__aexit__(None, None, None)
            self._ended.set()
            self._tell()

    def _tell(self) -> None:
        self._news.set()
        self._news = self._loop.event()
