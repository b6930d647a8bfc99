"""A copy of a key range, made of a read and the events after it. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from attrs import define, field

from coord.client.responses import Batch, RangeResponse
from coord.types import FIRST_REVISION, EventType, KeyValue, Revision

RELIST_PAUSE_S: Final = 0.5
"""The pause before a read that failed is repeated. All views read whole ranges after an outage, so it is not short."""
CATCH_UP_S: Final = 2.0
"""In an outage, a new process gets the last known view after this time: its parent's, or that of a file."""


@define(eq=False)
class CacheState:
    """The pairs as they were at `revision`.

    It goes back only with its cluster (S57). Other older reads and events change nothing.
    """

    kvs: dict[bytes, KeyValue] = field(factory=dict)
    revision: Revision = FIRST_REVISION
    cluster_id: int = 0
    _rollbacks: int = 0
    _written: list[tuple[bytes, bytes | None]] | None = None
    """None until somebody takes these, so that the list does not grow for those who never do."""

    def take_written(self) -> list[tuple[bytes, bytes | None]]:
        """Return each key that an event has written since the last call, with its value, or None for a delete."""
        written = self._written or []
        self._written = []
        return written

    def replace(self, response: RangeResponse, rollbacks: int = 0) -> None:
        """Replace all pairs by those of a read. The client has found `rollbacks` times that its cluster went back."""
        is_other_history = response.header.cluster_id != self.cluster_id or rollbacks != self._rollbacks
        if response.header.revision >= self.revision or is_other_history:
            self._rollbacks = rollbacks
            self.kvs = {kv.key: kv for kv in response.kvs}
            self.revision = response.header.revision
            self.cluster_id = response.header.cluster_id

    def apply(self, batches: Iterable[Batch]) -> None:
        """Apply the events that came after the read."""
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
