"""A caller's side of the request `deal`, which asks the leader for an item of a queue or a turn at keys. Pure."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from attrs import define

from coord.client.core.calls import LockWait
from coord.client.requests import Request
from coord.client.responses import Header
from coord.limits import DEAL_HOLD_S_MAX
from coord.protocol.ops import Method
from coord.protocol.queues.deals import Wanted

_DEAL: Final = int(Method.DEAL)
_SPARE: Final = 4
"""A caller asks the leader to wait for this many times as long as the client's last write after a deal took."""


@define(eq=False)
class Hand:
    """One caller, as the leader knows it. `post` sends a request without waiting for the answer."""

    number: int
    """A random number of 64 bits."""
    post: Callable[[Request[Any]], None]
    is_open: bool = False
    """True if the leader may have reserved something for this caller. Clear it after a write that changes that."""
    is_warned: bool = False
    """True if the client has recently warned of a foreign key among the items of the queue."""

    def ask(
        self, wanted: Wanted, keys: list[bytes], others: list[bytes], took_s: float, least_s: float
    ) -> Request[list[Any]]:
        """Return the request. The reservation lasts at least `least_s`, and longer if the last write `took_s`."""
        self.is_open = True
        hold_ms = round(min(max(least_s, _SPARE * took_s), DEAL_HOLD_S_MAX) * 1000)
        arguments = [int(wanted), self.number, keys, others, hold_ms, self.is_warned]
        return Request(_DEAL, arguments, _as_it_is, lock_wait=LockWait())

    def give_back(self) -> None:
        """Tell the leader that this caller will not use what it was dealt, so that the next one need not wait."""
        if self.is_open:
            self.is_open = False
            self.post(Request(_DEAL, [int(Wanted.NOTHING), self.number, [], [], 0], _as_it_is))


def _as_it_is(header: Header, wire: list[Any]) -> list[Any]:
    return wire
