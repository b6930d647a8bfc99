"""What a client knows of one watch: what it asked for, and where to continue after a break. Pure."""

from __future__ import annotations

from typing import Any

from attrs import define, field

from coord.client.responses import Batch
from coord.types import Event, Revision

RESUME_REASONS = ("etcdserver: no leader", "etcdserver: server stopped")
"""A node that ends a watch for one of these reasons cannot serve it now. Another node can, or the same one later."""


@define(eq=False)
class WatchState:
    """A watch, over all the connections that have carried it.

    S30: it continues only at whole revisions. `next_revision` moves when all events of a revision are here, or when the
    node says that there are none up to a revision. A break drops an incomplete revision. `next_revision` is set from
    `created` on, so nothing is lost before the first event.
    """

    watch_id: int
    key: bytes
    range_end: bytes
    next_revision: int
    """The first revision not seen yet; 0 means the one at which the watch is created."""
    no_put: bool = False
    no_delete: bool = False
    prev_kv: bool = False
    progress_notify: bool = False
    start_revision: int = 0
    """Where the node that carries it now has started it."""
    _parts: list[Event] = field(factory=list)

    def create_arguments(self) -> list[Any]:
        """Return coord.cddl's `watch-create`, for a connection that does not carry this watch yet."""
        self._parts.clear()
        return [
            self.key,
            self.range_end,
            self.next_revision,
            self.watch_id,
            self.no_put,
            self.no_delete,
            self.prev_kv,
            self.progress_notify,
            True,
        ]

    def created(self, start_revision: int) -> None:
        """Note the revision at which the node starts the watch."""
        self.start_revision = start_revision
        if not self.next_revision:
            self.next_revision = start_revision

    def take(self, batch: Batch, is_fragment: bool) -> Batch | None:
        """Take events of one revision, and return all of them once it is complete.

        Returns None for a part, and for a repetition.
        """
        revision = batch.revision
        if revision < self.next_revision:
            return None
        if is_fragment:
            self._parts.extend(batch.events)
            return None
        if self._parts:
            batch = Batch(revision, [*self._parts, *batch.events])
            self._parts.clear()
        self.next_revision = revision + 1
        return batch

    def advance(self, revision: int) -> None:
        """Take an unrequested message that every later event has a higher revision.

        It is no news for the consumer. But a watch on keys that seldom change would otherwise continue from its last
        event, which may be compacted by then.
        """
        if revision >= self.next_revision and not self._parts:
            self.next_revision = revision + 1

    def progress(self, revision: int) -> Batch | None:
        """Take a message for the consumer that every later event has a higher revision; return it as an empty batch."""
        if revision < self.next_revision - 1:
            return None
        self.next_revision = revision + 1
        return Batch(Revision(revision), ())
