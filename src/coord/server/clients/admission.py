"""Decides which clients are admitted when the client port is close to its connection limit (S47)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

from attrs import define, field

from coord.limits import CONNECTIONS_HELD_PER_FREE, OPERATOR_CONNECTION_S_MIN
from coord.transport.link import Link

_COMMAND: Final = "coord["
"""The prefix of the client name that the `coord` command sends. Any client can use it, so the connections reserved
for operators are protected against connection leaks, but not against attackers."""


def is_operator(name: str) -> bool:
    """Return whether a client with this name is the `coord` command, which may use the reserved connections."""
    return name.startswith(_COMMAND)


@define
class FairLimit:
    """A connection limit that is shared fairly between client addresses.

    The more connections an address holds, the more it must leave free for other addresses.
    """

    limit: int
    count: int = 0
    _held: Counter[str] = field(factory=Counter)

    def admits(self, address: str) -> bool:
        """Return whether `address` may open one more connection.

        The very last free slot goes only to an address that has no connection yet.
        """
        return self._held[address] <= CONNECTIONS_HELD_PER_FREE * (self.limit - self.count - 1)

    def add(self, address: str) -> None:
        """Count a connection."""
        self.count += 1
        self._held[address] += 1

    def remove(self, address: str) -> None:
        """Stop counting a connection from `address` against the limit, because it has closed."""
        self.count -= 1
        self._held[address] -= 1
        if not self._held[address]:
            del self._held[address]


@define
class OperatorReserve:
    """A few extra connections beyond the limit, reserved for operators.

    When all are in use, a new connection replaces the oldest, so that a connection leak cannot exhaust the reserve too.
    """

    limit: int
    on_replaced: Callable[[Link], None]
    _opened_at: dict[Link, float] = field(factory=dict)

    def add(self, link: Link, now: float) -> bool:
        """Give `link` one of the connection slots that are reserved for operators. Return False if none is available.

        If all are taken, the oldest link is evicted, unless it is younger than `OPERATOR_CONNECTION_S_MIN`. Otherwise
        clients that reconnect would keep evicting each other before any of them got a response.
        """
        if len(self._opened_at) >= self.limit:
            oldest, opened_at = next(iter(self._opened_at.items()))
            if now - opened_at < OPERATOR_CONNECTION_S_MIN:
                return False
            self.remove(oldest)
            self.on_replaced(oldest)
        self._opened_at[link] = now
        return True

    def remove(self, link: Link) -> None:
        """Release the reserved slot of `link`, unless it has been evicted already."""
        self._opened_at.pop(link, None)
