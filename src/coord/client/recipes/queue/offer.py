"""An offer: one transaction that takes the first free item of several. `get` and `claim` both use it. No I/O.

Workers of different programs all read the same first items. If each named only one item, all transactions but one would
take nothing, and each would still cost an entry of the log.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from attrs import define, field

from coord.client import op, requests
from coord.client.requests import Request
from coord.client.responses import TxnResponse
from coord.client.txn import Compare, Operation
from coord.errors import InvalidArgument, Kind

CANDIDATES_MAX: Final = 16
"""S18: the answer to an offer of this many items must fit into `ANSWER_BYTES_KEPT`. Otherwise a `get` whose request was
sent twice could not tell which item it has removed."""
_QUEUES_MAX: Final = 1024


def first_of(takes: Sequence[tuple[list[Compare], list[Operation]]]) -> Request[TxnResponse]:
    """Return a transaction that makes the writes of the first pair whose compares are true."""
    orelse: list[Operation] = []
    for when, then in reversed(takes[1:]):
        orelse = [op.txn(when=when, then=then, orelse=orelse)]
    return requests.txn(*takes[0], orelse)


def position_in(answer: TxnResponse) -> int | None:
    """Return the index of the pair that a transaction from `first_of` has applied, or None if it applied none."""
    position = 0
    while not answer.succeeded:
        if not answer.responses or not isinstance(nested := answer.responses[0], TxnResponse):
            return None
        answer = nested
        position += 1
    return position


@define(eq=False)
class Candidates:
    """How many items a client lists in its next offer, for each queue.

    The number grows while other workers take the first items. It shrinks again when they do not, because each candidate
    has to be downloaded.
    """

    _counts: dict[bytes, int] = field(factory=dict)

    def count(self, prefix: bytes) -> int:
        """Return how many items to offer from the queue under `prefix`."""
        return self._counts.get(prefix, 1)

    def note_answer(self, prefix: bytes, offered: int, position: int | None) -> None:
        """Adapt the number to an offer that took the item at `position`, or nothing."""
        wanted = 4 * offered if position is None else max(offered - 1, 2 * position + 1)
        if len(self._counts) >= _QUEUES_MAX:
            self._counts.clear()
        self._counts[prefix] = min(wanted, CANDIDATES_MAX)

    def shrinks_after(self, prefix: bytes, offered: int, error: InvalidArgument) -> bool:
        """Return whether a smaller offer may cure `error`. If so, the next offer lists one item."""
        self._counts.pop(prefix, None)
        return offered > 1 and error.kind in (Kind.REQUEST_TOO_LARGE, Kind.TOO_MANY_OPS)
