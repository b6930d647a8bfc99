"""The instances of a service, for the async client."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from random import Random

from coord.client.clock import Clock
from coord.client.driver import Driver
from coord.client.recipes.cache.range_cache import Informer
from coord.client.recipes.discovery import ServiceView
from coord.client.recipes.registration.instances import Instance
from coord.client.txn import Key, integer
from coord.loops.loop import Nursery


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

    def __init__(
        self, driver: Driver, nursery: Nursery, service: Key, random: Random, clock: Clock, timeout: float | None
    ) -> None:
        super().__init__(service, random, clock)
        self._how_to_enter = "async with client.discover(…) as view:"
        self._driver = driver
        # When the updates stop, mark the view as stale but keep its instances. A program that uses it after its block
        # sees the last known list, as in an outage.
        self._informer = Informer(driver, nursery, self._prefix, timeout, self._refresh, lambda: self._set_live(False))
        self._users = 0
        self._entry_lock = driver.loop.lock()
        """Held while the view starts or stops following the cluster."""

    async def __aenter__(self) -> Discovery:
        self._driver.require_own_run()
        async with self._entry_lock:
            if not self._users:
                await self._informer.cache.__aenter__()
                self._how_to_enter = ""
                self._refresh()
                self._informer.start()
            self._users += 1
        return self

    async def __aexit__(self, *_: object) -> None:
        if not self._users:
            return
        self._driver.require_own_run()
        with self._driver.loop.scope(shield=True):
            async with self._entry_lock:
                self._users -= 1
                if not self._users:
                    await self._informer.stop()

    async def changed(self, since: int | None = None) -> tuple[Instance, ...]:
        """Wait until the instances have changed, and return them; several changes may come as one.

        If `version` is not `since`, it returns at once. So this loop misses no change, however long its work takes:

            known = -1
            while True:
                instances, known = await api.changed(known), api.version

        Without `since`, it waits for the next change. Raises `ClientClosed` if the view is closed meanwhile.
        """
        self._driver.require_own_run()
        known = self._version if since is None else integer(since, "since")
        if self._how_to_enter:
            # Another task may be entering the view right now.
            async with self._entry_lock:
                self._require_entered()
        await self._informer.wait(lambda: self._version != known, "the view of the service was closed")
        return self._instances

    def _refresh(self) -> bool:
        self._set_live(self._informer.cache.is_live)
        return bool(self._update(self._informer.cache.state))
