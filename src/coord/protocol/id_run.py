"""A compact form for consecutive request ids, and for one reply to all of them (`id-run` and `reply-run`).

Most frames of writes hold calls that were made at the same time. Their ids are consecutive, their timeouts are equal,
and their puts get consecutive revisions. Sending only the first value and a count is cheaper for both sides. See
coord.cddl for the formats.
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
"""The first CBOR byte of a `reply-run`, the combined reply to consecutive puts. It starts an array of five items, while
ordinary replies have three or four."""
_ITEMS: Final = 5


@frozen
class IdRun:
    """Consecutive request ids that share one timeout or deadline, `each`. Iterating yields `(id, each)` pairs."""

    ids: range
    each: float

    def __len__(self) -> int:
        return len(self.ids)

    def __iter__(self) -> Iterator[tuple[int, float]]:
        return zip(self.ids, repeat(self.each))


Ids = Sequence[tuple[int, int]] | IdRun
"""`(request id, timeout_ms)` of each write that a client sent in one message."""


def reply_run(ids: range, revision: int) -> bytes:
    """Encode one reply that answers all the puts `ids`.

    The first put was applied at `revision`, and each later put at the next revision.
    """
    return b"".join((b"\x85", uint(ids[0]), uint(revision), NULL, NULL, uint(len(ids))))


def each_reply(replies: list[Any]) -> list[Any]:
    """Return the decoded replies, with each combined reply (`reply-run`) expanded into one reply per request.

    Extra items at the end of a reply are tolerated, because a later release may add some. Raises `ProtocolViolation` if
    a run answers more requests than a connection can have pending, because expanding it could take any amount of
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
                    f"a message has replies to more than {REQUESTS_OPEN_PER_CONNECTION} requests, which is the most "
                    "that can be pending on one connection"
                )
            each += [[first + offset, revision + offset, None] for offset in range(count)]
        else:
            each.append(reply)
    return each
