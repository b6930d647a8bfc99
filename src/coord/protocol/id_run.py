"""Consecutive request ids, and one reply to all of them (coord.cddl's `id-run` and `reply-run`).

Most frames of writes hold calls that were made at once. Their ids are consecutive, their timeouts are equal, and their
puts get consecutive revisions. To send these once is cheaper for both sides.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import repeat
from typing import Any, Final

from attrs import frozen

from coord.codec import NULL, uint
from coord.errors import ProtocolViolation
from coord.limits import REQUESTS_OPEN_PER_CONNECTION

REPLY_RUN_HEAD: Final = 0x85
"""The first byte of a `reply-run`, an array of five items. Other replies have three or four."""
_ITEMS: Final = 5


@frozen
class IdRun:
    """Yields `(id, each)` for each id. `each` is their common timeout or deadline."""

    ids: range
    each: float

    def __len__(self) -> int:
        return len(self.ids)

    def __iter__(self) -> Iterator[tuple[int, float]]:
        return zip(self.ids, repeat(self.each))


Ids = Sequence[tuple[int, int]] | IdRun
"""`(request id, timeout_ms)` of each write of a frame."""


def reply_run(ids: range, revision: int) -> bytes:
    """Return the reply to all `ids`. The first put was done in `revision`, and each later one in the next revision."""
    return b"".join((b"\x85", uint(ids[0]), uint(revision), NULL, NULL, uint(len(ids))))


def each_reply(replies: list[Any]) -> list[Any]:
    """Return decoded replies with all runs expanded. A later release may add items to both kinds.

    Raises `ProtocolViolation` for a run that is longer than a connection allows, because it could take any amount of
    memory.
    """
    if not replies or max(map(len, replies)) < _ITEMS:
        return replies
    each: list[Any] = []
    for reply in replies:
        if len(reply) >= _ITEMS and reply[3] is None:
            first, revision, _, _, count = reply[:_ITEMS]
            if count + len(each) > REQUESTS_OPEN_PER_CONNECTION:
                raise ProtocolViolation(
                    f"replies to more than {REQUESTS_OPEN_PER_CONNECTION} requests, which can be open"
                )
            each += [[first + offset, revision + offset, None] for offset in range(count)]
        else:
            each.append(reply)
    return each
