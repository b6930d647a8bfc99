"""What a client knows of one watch: what it asked for, and where to continue after a break. Pure."""

from __future__ import annotations

from typing import Any

from attrs import define, field

from coord.client.responses import Batch
from coord.types import Event, Revision


@define(eq=False)
class WatchState:
    """A watch, over all the connections that have served it.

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
    """Where the node that serves it now has started it."""
    _fragments: list[Event] = field(factory=list)

    def create_arguments(self) -> list[Any]:
        """Return coord.cddl's `watch-create`, for a connection that does not serve this watch yet."""
        self._fragments.clear()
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

    def receive(self, batch: Batch, is_fragment: bool) -> Batch | None:
        """Collect the events of one revision, and return all of them once it is complete.

        Returns None for a fragment, and for a duplicate.
        """
        revision = batch.revision
        if revision < self.next_revision:
            return None
        if is_fragment:
            self._fragments.extend(batch.events)
            return None
        if self._fragments:
            batch = Batch(revision, [*self._fragments, *batch.events])
            self._fragments.clear()
        self.next_revision = revision + 1
        return batch

    def advance(self, revision: int) -> None:
        """Handle an unrequested progress notification: every later event has a higher revision.

        The consumer does not see it. But a watch on keys that seldom change would otherwise continue from its last
        event, which may be compacted by then.
        """
        if revision >= self.next_revision and not self._fragments:
            self.next_revision = revision + 1

    def progress(self, revision: int) -> Batch | None:
        """Handle a progress notification that the consumer asked for, and return it as an empty batch."""
        if revision < self.next_revision - 1:
            return None
        self.next_revision = revision + 1
        return Batch(Revision(revision), ())
