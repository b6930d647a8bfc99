"""Read views (S7): a revision that stays readable while a large answer is sent at its client's pace.

The answer is read from the store again as the client takes it, and so needs little memory. Its records must stay until
then. So the compactor waits for views, though not forever.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence

from attrs import define, field

from coord import errors
from coord.errors import ApiError, Unavailable
from coord.limits import COMPACTION_HELD_S_MAX
from coord.mvcc.machine import StateMachine
from coord.mvcc.reads.ranges import RangeReader, RangeSlices
from coord.mvcc.writes.txn import Plan
from coord.node.reads.shares import Shares
from coord.protocol.ranges import RangeRequest


@define(eq=False)
class View:
    """The ranges of one request, each with the revision that it reads. Its owner must `close` it.

    `plan` says where the ranges stand in a transaction. It is None for a range by itself.
    """

    views: Views
    revision: int
    ranges: Sequence[tuple[RangeRequest, int]]
    plan: Plan | None
    size_bytes: int
    """See `Read`."""
    oldest: int
    """The lowest revision that is read."""
    error: ApiError | None = None
    """Why nothing can be read any more."""
    holds_compaction: bool = True
    """False for a stream. As in etcd, it fails as soon as its revision is compacted."""
    on_close: Callable[[], None] | None = None
    user: str = ""
    """Whose share of the loop the slices use."""
    on_spent: Callable[[float], None] | None = None
    """Counts the seconds that slices took for their client."""

    def slices(self, request: RangeRequest, revision: int) -> RangeSlices:
        """Read one of the ranges, with the same result each time. Call `check` before each step."""
        machine = self.views.machine
        return RangeReader(machine.index, machine.backend.read_many, int).slices(request, revision)

    def check(self) -> None:
        """Raise `ApiError` if records of the view may be gone."""
        if self.error is not None:
            raise self.error
        if not self.holds_compaction and self.oldest < self.views.machine.compact_revision:
            raise errors.compacted(self.views.machine.compact_revision)

    def close(self) -> None:
        """Stop holding up compaction."""
        self.views.open_views.discard(self)
        on_close, self.on_close = self.on_close, None
        if on_close is not None:
            on_close()


class SlicedSink(ABC):
    """A sink that can send an answer of any size."""

    __slots__ = ()

    @abstractmethod
    def takes_view(self, request_id: int) -> bool:
        """Return True if this request may be answered by a view."""

    def streams(self, request_id: int) -> bool:
        """Return True if this range is sent in chunks. It is always answered by a view."""
        return False

    @abstractmethod
    def reply_from(self, request_id: int, view: View) -> None:
        """Answer a request from a view, and close that in the end."""

    @abstractmethod
    def is_slow(self) -> bool:
        """See `Sink`."""


@define
class Views:
    """Owns the open views of a node."""

    machine: StateMachine
    clock: Callable[[], float]
    shares: Shares
    open_views: set[View] = field(factory=set)
    _held_revision: int = 0
    _held_until: float = 0.0

    def open(
        self, revision: int, requests: Sequence[RangeRequest], plan: Plan | None = None, size_bytes: int = 0
    ) -> View:
        """Return a view of the state at `revision`. Raises `compacted` and `future_revision`."""
        machine = self.machine
        reader = RangeReader(machine.index, machine.backend.read_many, lambda: machine.compact_revision)
        ranges = [(request, reader.pin(request, revision)) for request in requests]
        view = View(self, revision, ranges, plan, size_bytes, min((at for _, at in ranges), default=revision))
        self.open_views.add(view)
        return view

    def need(self, revision: int) -> bool:
        """Return True if the removal of what was compacted at `revision` must wait.

        Views that hold it up for too long fail, so that a client that does not read cannot fill the disk.
        """
        if revision != self._held_revision:
            self._held_revision = revision
            self._held_until = self.clock() + COMPACTION_HELD_S_MAX
        older = [view for view in self.open_views if view.holds_compaction and view.oldest < revision]
        if older and self.clock() < self._held_until:
            return True
        self._fail(older, errors.compacted(revision))
        return False

    def fail_all(self) -> None:
        """End all views, because a snapshot replaces the state."""
        self._fail(list(self.open_views), Unavailable("coord: this member is installing a snapshot: ask again"))

    def _fail(self, views: Sequence[View], error: ApiError) -> None:
        for view in views:
            view.error = error
            view.close()
