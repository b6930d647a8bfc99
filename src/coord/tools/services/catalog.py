"""The services that `coord dns` was asked for. Each is read at its first query, and watched from then on.

Services have no common prefix. One watch for all would need the permission to read every key, and would get each write.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random
from typing import Final

import trio
from attrs import define, field

from coord.client.client import Client
from coord.client.recipes.cache.state import RELIST_PAUSE_S, CacheState
from coord.client.recipes.discovery.instances import Instance
from coord.client.recipes.discovery.state import ServiceView
from coord.client.recipes.outages import is_outage
from coord.errors import CoordError, PermissionDenied
from coord.tools.services.status import REACHABLE, UNREACHABLE, Status

SERVICES_MAX: Final = 1000
WAITERS_MAX: Final = 256
FIRST_READ_S: Final = 1.5
"""A query waits so long for a service that is new. Resolvers give up after 2 to 5 s."""


@define(eq=False)
class _Entry:
    view: ServiceView
    instances: Sequence[Instance] | None = None
    is_denied: bool = False
    settled: trio.Event = field(factory=trio.Event)
    scope: trio.CancelScope = field(factory=trio.CancelScope)


class Catalog:
    """The last known instances of at most `SERVICES_MAX` services below `prefix`."""

    def __init__(self, client: Client, nursery: trio.Nursery, prefix: bytes, report: Callable[[str], None]) -> None:
        self._client = client
        self._nursery = nursery
        self._prefix = prefix
        self._status = Status(report, REACHABLE)
        self._entries: dict[bytes, _Entry] = {}
        """The least recently used comes first."""
        self._waiters = 0

    async def instances(self, name: bytes) -> Sequence[Instance] | None:
        """Return a service's instances, or None if they are not known. Raises `PermissionError`."""
        try:
            entry = self._entries[name] = self._entries.pop(name) if name in self._entries else self._add(name)
        except ValueError:
            return ()  # no service can have this name
        if not entry.settled.is_set() and self._waiters < WAITERS_MAX:
            self._waiters += 1
            try:
                with trio.move_on_after(FIRST_READ_S):
                    await entry.settled.wait()
            finally:
                self._waiters -= 1
        if entry.is_denied:
            raise PermissionError
        return entry.instances

    def _add(self, name: bytes) -> _Entry:
        entry = _Entry(ServiceView(self._prefix + name, Random(), trio.current_time))
        if len(self._entries) >= SERVICES_MAX:
            # Queries for made-up names must not evict the answers that an outage needs.
            empty = (key for key, one in self._entries.items() if not one.instances)
            self._entries.pop(next(empty, next(iter(self._entries)))).scope.cancel()
        self._nursery.start_soon(self._keep, name, entry)
        return entry

    async def _keep(self, name: bytes, entry: _Entry) -> None:
        with entry.scope:
            while True:
                try:
                    await self._follow(entry)
                except PermissionDenied:
                    entry.instances, entry.is_denied = None, True
                except CoordError as error:
                    self._status.set(UNREACHABLE if is_outage(error) else str(error))
                entry.settled.set()
                await trio.sleep(RELIST_PAUSE_S)
                if entry.instances is None:
                    break  # there is nothing to keep, and the next query tries again
        if self._entries.get(name) is entry:
            del self._entries[name]

    async def _follow(self, entry: _Entry) -> None:
        # Not by `client.discover`, which would go on showing a service after the permission is revoked.
        state, prefix = CacheState(), entry.view._prefix
        state.replace(await self._client.range_response(prefix, prefix=True))
        async with self._client.watch(prefix, prefix=True, since=state.revision + 1) as watch:
            while True:
                entry.view._update(state.kvs)
                entry.instances = entry.view.instances
                entry.settled.set()
                self._status.set("" if watch.is_live else UNREACHABLE)
                state.apply(await watch.news())
