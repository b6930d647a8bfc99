"""The names of all services as DNS sees them: without letter case, and with parents, such as `v2` for `api.v2`."""

from __future__ import annotations

import math
from collections.abc import Callable, Set
from contextlib import suppress
from typing import Final

import trio
from attrs import define, field

from coord.client.client import Client
from coord.errors import CoordError
from coord.tools.quoting import quote

LIST_AGE_S: Final = 5.0
"""A list is used for so long, because the leader reads all instances to make one."""
_CUT: Final = "the list of services is too long, so a name with capitals may be found only as it is spelled"


@define(eq=False)
class Names:
    """The services below `prefix`. No range of keys has all spellings of a name, or an ending, so it lists them all."""

    _client: Client
    _nursery: trio.Nursery
    _prefix: bytes
    _report: Callable[[str], None]
    is_complete: bool = field(default=False, init=False)
    asked_at: float = field(default=-math.inf, init=False)
    listed: trio.Event = field(factory=trio.Event, init=False)
    """Is set when the request of `asked_at` has ended."""
    _spellings: dict[bytes, set[bytes]] = field(factory=dict, init=False)
    _parents: set[bytes] = field(factory=set, init=False)
    _warnings: set[str] = field(factory=set, init=False)

    def __attrs_post_init__(self) -> None:
        self.listed.set()

    def spellings(self, name: bytes) -> Set[bytes]:
        """Return the services whose names are this one in any case."""
        return self._spellings.get(name.lower(), frozenset())

    def is_parent(self, name: bytes) -> bool:
        """Return True if a service lies below the name."""
        return name.lower() in self._parents

    def refresh(self) -> None:
        """Ask for a new list if the last one is old."""
        if self.listed.is_set() and trio.current_time() >= self.asked_at + LIST_AGE_S:
            self.asked_at = trio.current_time()
            self.listed = trio.Event()
            self._nursery.start_soon(self._list)

    async def _list(self) -> None:
        with suppress(CoordError):  # the last list stays, and the catalog reports the outage
            response = await self._client.services(self._prefix)
            self.is_complete = not response.more
            self._spellings = {}
            self._parents = set()
            for service in response.services:
                spelling = service.name.removeprefix(self._prefix)
                self._spellings.setdefault(name := spelling.lower(), set()).add(spelling)
                while name := name.partition(b".")[2]:
                    self._parents.add(name)
            self._warn()
        self.listed.set()

    def _warn(self) -> None:
        """Report each problem of the list when it begins."""
        warnings = set() if self.is_complete else {_CUT}
        for spellings in self._spellings.values():
            served, *hidden = by_preference(spellings)
            warnings |= {f"DNS ignores case, so the service {quote(served)} hides {quote(one)}" for one in hidden}
        for warning in sorted(warnings - self._warnings):
            self._report(f"Warning: {warning}")
        self._warnings = warnings


def by_preference(spellings: Set[bytes]) -> list[bytes]:
    """Return the one in lower case first. They are different services, so an answer never mixes their instances."""
    return sorted(spellings, reverse=True)
