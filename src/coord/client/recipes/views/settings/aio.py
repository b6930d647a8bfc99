"""Settings that follow the cluster, for the async client."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from os import PathLike
from typing import Self

from coord.client.driver import Driver
from coord.client.recipes.cache.range_cache import Informer
from coord.client.recipes.settings import Model, SettingsView
from coord.client.txn import Key
from coord.loops.loop import Nursery


class Settings(SettingsView[Model], AbstractAsyncContextManager["Settings[Model]"]):
    """The newest valid settings of a program, as an object of its own class; made by `Client.settings`.

        @dataclass(frozen=True)
        class Limits:
            rate: int = 100                             # the key api/rate, such as 250
            colour: str = "green"                       # the key api/colour, with or without quotes

        async with client.settings("api", Limits) as settings:
            print(settings.current.rate)
            limits = await settings.changed()

    Entering reads the settings, and raises `ValueError` if they are invalid. After that, they follow the cluster by
    themselves. Invalid ones change nothing, and are logged once to `coord.client`. During an outage the settings
    stay as they are.

    Any number of tasks may use this object, but it can be entered only once.
    """

    def __init__(
        self,
        driver: Driver,
        nursery: Nursery,
        name: Key,
        kind: type[Model],
        timeout: float | None,
        cache_file: str | PathLike[str] | None = None,
    ) -> None:
        super().__init__(name, kind, cache_file, "async with client.settings(…) as settings:")
        self._driver = driver
        self._informer = Informer(driver, nursery, self._prefix, self._first_timeout(timeout), self._refresh)

    async def __aenter__(self) -> Self:
        self._require_new()
        cache = self._informer.cache
        try:
            self._load_first((await cache.__aenter__()).kvs)
        except BaseException as error:
            if not self._load_last_known(error):
                await cache.__aexit__()
                raise
        self._informer.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        self._driver.require_own_run()
        await self._informer.stop()

    async def changed(self, known: Model | None = None) -> Model:
        """Wait until the settings have changed, and return them; several changes may come as one.

        If the settings differ from `known`, it returns at once. So this loop misses no change, however long its
        work takes:

            limits = settings.current
            while True:
                limits = await settings.changed(limits)

        Raises `ClientClosed` if the settings are closed meanwhile.
        """
        self._driver.require_own_run()
        current = self.current
        known = current if known is None else known
        await self._informer.wait(lambda: self._current != known, "the settings were closed")
        return self._current

    def _refresh(self) -> bool:
        return self._informer.cache.was_read and self._update(self._informer.cache.kvs)
