"""The parameters of one watch, and the revision from which it resumes after a disconnect. Pure."""

from __future__ import annotations

from typing import Any

from attrs import define, field

from coord.client.responses import Batch
from coord.types import Event, Revision


@define(eq=False)
class WatchState:
    """The state of a watch that is kept when it moves from one connection to another.

    S30: a watch only resumes at the start of a revision. `next_revision` advances when all events of a revision have
    arrived, or when the node reports that there are none up to some revision. A partly received revision is dropped at
    a disconnect. `next_revision` is set as soon as the watch is created, so nothing is lost if the connection breaks
    before the first event.
    """

    watch_id: int
    key: bytes
    range_end: bytes
    next_revision: int
    """The first revision that the watch has not seen yet. 0 means that it starts at whatever revision is next on
    creation."""
    no_put: bool = False
    no_delete: bool = False
    prev_kv: bool = False
    progress_notify: bool = False
    start_revision: int = 0
    """The revision at which the current node started the watch."""
    _fragments: list[Event] = field(factory=list)

    def create_arguments(self) -> list[Any]:
        """Return the arguments of a `watch-create` request (see coord.cddl) that starts or resumes this watch."""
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
        """Move the resume point past `revision`, after a progress notification that the consumer did not ask for.

        The consumer does not see the notification. Without it, a watch on keys that seldom change would resume from its
        last event, which may have been compacted by then.
        """
        if revision >= self.next_revision and not self._fragments:
            self.next_revision = revision + 1

    def progress(self, revision: int) -> Batch | None:
        """Handle a progress notification that the consumer asked for, and return it as an empty batch."""
        if revision < self.next_revision - 1:
            return None
        self.next_revision = revision + 1
        return Batch(Revision(revision), ())
