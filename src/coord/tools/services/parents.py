"""The DNS names that have a service below them, such as `v2` for the service `api.v2`."""

from __future__ import annotations

import math
from contextlib import suppress
from typing import Final

import trio
from attrs import define, field

from coord.client.client import Client
from coord.errors import CoordError

LIST_AGE_S: Final = 5.0
"""A list is used for so long, because the leader reads all instances to make one."""


@define(eq=False)
class Parents:
    """The parents of the services below `prefix`. No range of keys has a common ending, so it lists all services."""

    _client: Client
    _nursery: trio.Nursery
    _prefix: bytes
    is_complete: bool = field(default=False, init=False)
    asked_at: float = field(default=-math.inf, init=False)
    listed: trio.Event = field(factory=trio.Event, init=False)
    """Is set when the request of `asked_at` has ended."""
    _names: set[bytes] = field(factory=set, init=False)

    def __attrs_post_init__(self) -> None:
        self.listed.set()

    def __contains__(self, name: bytes) -> bool:
        return name.lower() in self._names

    def refresh(self) -> None:
        """Ask for a new list if the last one is old."""
        if self.listed.is_set() and trio.current_time() >= self.asked_at + LIST_AGE_S:
            self.asked_at, self.listed = trio.current_time(), trio.Event()
            self._nursery.start_soon(self._list)

    async def _list(self) -> None:
        with suppress(CoordError):  # the last list stays, and the catalog reports the outage
            response = await self._client.services(self._prefix)
            self._names, self.is_complete = set(), not response.more
            for service in response.services:
                name = service.name.removeprefix(self._prefix).lower()
                while name := name.partition(b".")[2]:
                    self._names.add(name)
        self.listed.set()
