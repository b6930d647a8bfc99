"""The request `deal`, with which the leader gives each caller a different item of a queue, or its own turn at a key.

Nothing about a deal is replicated, and a deal promises nothing. The caller's transaction compares the revisions, so a
wrong deal costs only a retry.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final, NamedTuple

from coord.errors import InvalidArgument
from coord.limits import DEAL_KEYS_MAX, KIB
from coord.protocol.intervals import Interval, interval
from coord.protocol.locks import LockState
from coord.protocol.queues.layout import (
    DELAYED,
    END,
    FIRST,
    HELD_ITEM,
    HELD_OWNER,
    HELD_RECORD,
    NAMES,
    RECORDS,
    SET_ASIDE,
)
from coord.types import prefix_end

_SEARCHED: Final = (
    (FIRST, END),
    *((start, prefix_end(start)) for start in (RECORDS + DELAYED, HELD_ITEM, HELD_OWNER, HELD_RECORD)),
)
"""The ranges below a queue's prefix that the leader's answers reveal. A role needs no others to read."""
NAME_KEYS: Final = NAMES, prefix_end(NAMES)
"""A worker learns an item's name only if it may read and write this range too."""
_SET_ASIDE_KEYS: Final = SET_ASIDE + FIRST, SET_ASIDE + END


class Wanted(IntEnum):
    """What a caller asks for."""

    NOTHING = 0
    """The caller gives up its wait, or gives back what it was dealt."""
    ITEM = 1
    ITEM_NOW = 2
    """The caller does not wait for an item. If all free items are reserved for others, it gets one of those."""
    TURN = 3
    PLACES = 4
    """The caller wants to know where some items are. Only the leader can find a delayed one without reading them
    all."""


class Place(IntEnum):
    """The state of an item that is asked for by its first id."""

    GONE = 0
    FREE = 1
    RUNNING = 2
    SET_ASIDE = 3


class Dealt(IntEnum):
    """The first element of an answer. coord.cddl describes the others."""

    GRANTED = 0
    QUEUED = int(LockState.QUEUED)
    """As for a lock, the caller waits, and a second reply follows."""
    NO_ITEM = 2
    STALE_KEYS = 3
    """The caller should delete some left-over keys of the queue, and ask again."""
    ASK_AGAIN = 4
    """The wait has ended without a result, for example because the leader has changed."""
    FOREIGN_KEY = 5
    """A key with an old id lies among the queue's items, and is not taken for one."""


class Ask(NamedTuple):
    """The arguments of the request."""

    wanted: int
    hand: int
    """A random number that identifies the caller. A hand's new request replaces its wait and its reservation."""
    keys: list[bytes]
    """The prefix of the queue, or the keys at which the caller wants its turn."""
    others: list[bytes]
    """With `ITEM_NOW`, the keys of items to skip. With `PLACES`, first ids after the queue's prefix. With `TURN`,
    further keys whose values the caller needs."""
    hold_ms: int
    """How long the caller may need for its write. Afterwards the item or the turn goes to the next caller."""
    is_warned: bool = False
    """True if the caller has recently warned of a `FOREIGN_KEY` in this queue."""
    connection: int = 0
    """The caller's member numbers its connections, so that the leader can serve clients in rotation."""

    @property
    def load(self) -> int:
        """How much this request counts towards the limit on waiting callers."""
        return 1 + sum(map(len, self.keys + self.others)) // KIB

    def intervals(self) -> list[Interval]:
        """Return the key ranges that the caller must be allowed to read."""
        if self.wanted == Wanted.TURN:
            return [interval(key, b"") for key in self.keys + self.others]
        ranges = (*_SEARCHED, NAME_KEYS, _SET_ASIDE_KEYS) if self.wanted == Wanted.PLACES else _SEARCHED
        return [(prefix + start, prefix + end) for prefix in self.keys for start, end in ranges]

    def check(self) -> None:
        """Raise `InvalidArgument` unless the keys fit what is wanted."""
        named = self.keys + self.others
        if len(named) > DEAL_KEYS_MAX or set(map(type, named)) - {bytes} or b"" in named:
            raise InvalidArgument(f"coord: deal takes at most {DEAL_KEYS_MAX} keys, each a non-empty byte string")
        match self.wanted:
            case Wanted.ITEM:
                fits = len(self.keys) == len(named) == 1
            case Wanted.ITEM_NOW | Wanted.PLACES:
                fits = len(self.keys) == 1
            case Wanted.TURN:
                fits = 0 < len(self.keys) == len(set(self.keys))
            case _:
                fits = self.wanted == Wanted.NOTHING and not named
        if not fits:
            raise InvalidArgument(
                "coord: deal takes no keys for nothing (0), one prefix for items (1, 2, 4), or different keys for a "
                "turn (3)"
            )
