"""An index of all service names for DNS: case-insensitive, and aware of parent domains, such as `v2` for `api.v2`."""

from __future__ import annotations

import math
from collections.abc import Callable, Set
from contextlib import suppress
from typing import Final

import trio
from attrs import define, field

from coord.client.client import Client
from coord.errors import CoordError
from coord.text.quoting import quote

LIST_AGE_S: Final = 5.0
"""How long the list of services is cached. Listing is expensive, because the leader has to read all instances."""
_CUT: Final = (
    "there are too many services to list, so a service whose name has capital letters may be found only by a query "
    "with exactly that spelling"
)


@define(eq=False)
class Names:
    """A cached list of all services under `prefix`.

    The full list is needed because no key range can select a name regardless of case, or by its suffix.
    """

    _client: Client
    _nursery: trio.Nursery
    _prefix: bytes
    _report: Callable[[str], None]
    is_complete: bool = field(default=False, init=False)
    asked_at: float = field(default=-math.inf, init=False)
    listed: trio.Event = field(factory=trio.Event, init=False)
    """Set when the list request that was started at `asked_at` has finished, whether or not it succeeded."""
    _spellings: dict[bytes, set[bytes]] = field(factory=dict, init=False)
    _parents: set[bytes] = field(factory=set, init=False)
    _warnings: set[str] = field(factory=set, init=False)

    def __attrs_post_init__(self) -> None:
        self.listed.set()

    def spellings(self, name: bytes) -> Set[bytes]:
        """Return the names of the services that equal `name` when case is ignored."""
        return self._spellings.get(name.lower(), frozenset())

    def is_parent(self, name: bytes) -> bool:
        """Return True if some service is a subdomain of `name`, as `api.v2` is of `v2`."""
        return name.lower() in self._parents

    def refresh(self) -> None:
        """Start fetching the list of services in the background, unless the last fetch is recent or still running."""
        if self.listed.is_set() and trio.current_time() >= self.asked_at + LIST_AGE_S:
            self.asked_at = trio.current_time()
            self.listed = trio.Event()
            self._nursery.start_soon(self._list)

    async def _list(self) -> None:
        # If the request fails, keep the previous list of services. `Catalog` reports the outage to the operator.
        with suppress(CoordError):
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
        """Warn once about each new problem: a truncated service list, or names that differ only in case."""
        warnings = set() if self.is_complete else {_CUT}
        for spellings in self._spellings.values():
            served, *hidden = by_preference(spellings)
            warnings |= {f"DNS ignores case, so the service {quote(served)} hides {quote(one)}" for one in hidden}
        for warning in sorted(warnings - self._warnings):
            self._report(f"Warning: {warning}")
        self._warnings = warnings


def by_preference(spellings: Set[bytes]) -> list[bytes]:
    """Sort service names that differ only in case by preference, lower case first.

    They are distinct services, so an answer uses only one of them and never mixes their instances.
    """
    return sorted(spellings, reverse=True)
