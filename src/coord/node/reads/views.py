"""Read views (S7), which keep a revision readable while a large reply is sent at the client's pace.

The reply is read from the store piece by piece as the client consumes it, and so needs little memory. Its records must
not be removed before then. So the compactor waits for open views, though not forever.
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
class ReadView:
    """The ranges of one request, each with the revision that it reads. The view's owner must `close` it.

    For a transaction, `plan` says where each range belongs in the response. It is None for a plain range request.
    """

    views: Views
    revision: int
    ranges: Sequence[tuple[RangeRequest, int]]
    plan: Plan | None
    size_bytes: int
    """The memory that the request's arguments take, as in `Request.size_bytes`."""
    oldest: int
    """The lowest revision that any of the view's ranges reads."""
    error: ApiError | None = None
    """The error that has invalidated the view, such as a compaction, or None while it can be read."""
    holds_compaction: bool = True
    """Whether compaction waits for this view. False for a streamed range, which fails once compacted, as in etcd."""
    on_close: Callable[[], None] | None = None
    user: str = ""
    """The user who is charged for the loop time that reading this view takes."""
    on_spent: Callable[[float], None] | None = None
    """Called with the seconds that slices of this view took, to charge that time to the client."""

    def slices(self, request: RangeRequest, revision: int) -> RangeSlices:
        """Read one of the view's ranges in slices. Every call gives the same result. Call `check` before each slice."""
        machine = self.views.machine
        return RangeReader(machine.index, machine.backend.read_many, int).slices(request, revision)

    def check(self) -> None:
        """Raise `ApiError` if a compaction or a snapshot may have removed records that the view needs."""
        if self.error is not None:
            raise self.error
        if not self.holds_compaction and self.oldest < self.views.machine.compact_revision:
            raise errors.compacted(self.views.machine.compact_revision)

    def close(self) -> None:
        """Release the view, so that compaction no longer waits for it."""
        self.views.open_views.discard(self)
        on_close, self.on_close = self.on_close, None
        if on_close is not None:
            on_close()


class SlicedSink(ABC):
    """A client connection that can send a reply of any size, by reading it from a `ReadView` in slices."""

    __slots__ = ()

    @abstractmethod
    def takes_view(self, request_id: int) -> bool:
        """Return True if the reply to this request may be streamed from the store by `reply_from`."""

    def streams(self, request_id: int) -> bool:
        """Return True if this range request is answered in chunks, in which case it is always read from a view."""
        return False

    @abstractmethod
    def reply_from(self, request_id: int, view: ReadView) -> None:
        """Send the reply to a request from `view`, and close the view afterwards."""

    @abstractmethod
    def is_slow(self) -> bool:
        """Return True if the client has too much unread output, as `Sink.is_slow` does."""


@define
class Views:
    """Opens and tracks a node's read views, which keep a revision readable while a large reply is sent."""

    machine: StateMachine
    clock: Callable[[], float]
    shares: Shares
    open_views: set[ReadView] = field(factory=set)
    _held_revision: int = 0
    _held_until: float = 0.0

    def open(
        self, revision: int, requests: Sequence[RangeRequest], plan: Plan | None = None, size_bytes: int = 0
    ) -> ReadView:
        """Return a view of the state at `revision`. Raises `compacted` and `future_revision`."""
        machine = self.machine
        reader = RangeReader(machine.index, machine.backend.read_many, lambda: machine.compact_revision)
        ranges = [(request, reader.pin(request, revision)) for request in requests]
        view = ReadView(self, revision, ranges, plan, size_bytes, min((at for _, at in ranges), default=revision))
        self.open_views.add(view)
        return view

    def need(self, revision: int) -> bool:
        """Return True if open views still need records that the compaction at `revision` would remove.

        Views that delay the removal for too long are failed, so that a client that stops reading cannot fill the disk.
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
        self._fail(list(self.open_views), Unavailable("coord: this member is installing a snapshot: try again"))

    def _fail(self, views: Sequence[ReadView], error: ApiError) -> None:
        for view in views:
            view.error = error
            view.close()
