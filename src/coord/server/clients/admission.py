"""Decides who gets the last connections of the client port (S47)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

from attrs import define, field

from coord.limits import CONNECTIONS_HELD_PER_FREE, OPERATOR_CONNECTION_S_MIN
from coord.transport.link import Link

_COMMAND: Final = "coord["
"""How the name of the `coord` command begins. Anybody may claim it: this guards against leaks, not against attacks."""


def is_operator(name: str) -> bool:
    """Return whether a client with this name may use the reserve."""
    return name.startswith(_COMMAND)


@define
class FairLimit:
    """Counts connections by address. The more an address holds, the more it must leave free for the others."""

    limit: int
    count: int = 0
    _held: Counter[str] = field(factory=Counter)

    def admits(self, address: str) -> bool:
        """Return whether an address may have one more. The last is for an address that has none."""
        return self._held[address] <= CONNECTIONS_HELD_PER_FREE * (self.limit - self.count - 1)

    def add(self, address: str) -> None:
        """Count a connection."""
        self.count += 1
        self._held[address] += 1

    def remove(self, address: str) -> None:
        """Undo `add`."""
        self.count -= 1
        self._held[address] -= 1
        if not self._held[address]:
            del self._held[address]


@define
class OperatorReserve:
    """A few connections beyond the limit. A new one replaces the oldest, so that a leak cannot use them up too."""

    limit: int
    on_replaced: Callable[[Link], None]
    _opened_at: dict[Link, float] = field(factory=dict)

    def add(self, link: Link, now: float) -> bool:
        """Take a link if there is a place. A young one stays, or clients that dial again would never get an answer."""
        if len(self._opened_at) >= self.limit:
            oldest, opened_at = next(iter(self._opened_at.items()))
            if now - opened_at < OPERATOR_CONNECTION_S_MIN:
                return False
            self.remove(oldest)
            self.on_replaced(oldest)
        self._opened_at[link] = now
        return True

    def remove(self, link: Link) -> None:
        """Free the place of a link, if it still has one."""
        self._opened_at.pop(link, None)
