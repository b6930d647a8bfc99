"""The data of a cached key range: the result of a read, plus the watch events since. This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple, Protocol

from attrs import define, field

from coord.client.responses import Batch, RangeResponse
from coord.types import FIRST_REVISION, EventType, KeyValue, Revision

RELIST_PAUSE_S: Final = 0.5
"""The pause before a failed read of the range is retried. It is fairly long, because after an outage all views of all
clients read their whole ranges again."""
CATCH_UP_S: Final = 2.0
"""A new process waits at most this long for current data. In an outage, it then falls back to the last known view: the
one inherited from its parent, or the one in the settings' cache file."""


class Position(NamedTuple):
    """How far a cache has come. Unlike a revision, a position also rises across a restore or a rollback."""

    reads: int
    revision: int


@define(eq=False)
class CacheState:
    """The key-value pairs of a range, as they were at `revision`.

    Older reads and events are ignored, so the revision only goes back if the cluster itself was restored or rolled back
    (S57).
    """

    kvs: dict[bytes, KeyValue] = field(factory=dict)
    revision: Revision = FIRST_REVISION
    cluster_id: int = 0
    _rollbacks: int = 0
    _reads: int = 0
    _written: list[tuple[bytes, bytes | None]] | None = None
    """The writes that events have made since the last `take_written`. It is None until the first such call, so that the
    list does not grow without bound if nobody consumes it."""

    @property
    def position(self) -> Position:
        """The number of reads that have replaced the pairs, and the revision."""
        return Position(self._reads, self.revision)

    @property
    def was_read(self) -> bool:
        """True once a read of the range has succeeded. Until then, an empty `kvs` does not mean an empty range."""
        return self.cluster_id != 0

    def take_written(self) -> list[tuple[bytes, bytes | None]]:
        """Return each key that an event has written since the last call, with its value, or None for a delete."""
        written = self._written or []
        self._written = []
        return written

    def replace(self, response: RangeResponse, rollbacks: int = 0) -> None:
        """Replace all pairs with the result of a read, unless that read is older than the cached state.

        `rollbacks` is how many times the client has detected that its cluster went back to an earlier state. If that
        count or the cluster id has changed, an older read is accepted too.
        """
        is_other_history = response.header.cluster_id != self.cluster_id or rollbacks != self._rollbacks
        if response.header.revision >= self.revision or is_other_history:
            self._rollbacks = rollbacks
            self._reads += 1
            self.kvs = {kv.key: kv for kv in response.kvs}
            self.revision = response.header.revision
            self.cluster_id = response.header.cluster_id

    def apply(self, batches: Iterable[Batch]) -> None:
        """Apply batches of watch events, skipping those at revisions that the cache already reflects."""
        for batch in batches:
            if batch.revision <= self.revision:
                continue
            for event in batch.events:
                if event.type is EventType.PUT:
                    self.kvs[event.kv.key] = event.kv
                else:
                    self.kvs.pop(event.kv.key, None)
                if self._written is not None:
                    self._written.append((event.kv.key, event.kv.value if event.type is EventType.PUT else None))
            self.revision = batch.revision


class CachedRange(Protocol):
    """What a view reads from the cache of either client."""

    @property
    def kvs(self) -> dict[bytes, KeyValue]:
        """The cached key-value pairs, by key."""

    @property
    def state(self) -> CacheState:
        """The cached key-value pairs, together with the revision that they reflect."""

    @property
    def is_live(self) -> bool:
        """True while the watch is connected, so that changes arrive as they happen."""
