"""Sends a revision of any size to watchers, in fragments and as fast as each client reads.

A transfer keeps only its position in the revision, and reads the events from the store as it goes. So a compaction must
either wait for the transfer or cancel it.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from itertools import islice
from typing import Final

from attrs import define, field

from coord.limits import MIB, REPLY_BYTES_MAX, WATCH_HOLD_IDLE_S, WATCH_HOLD_S_MAX, WATCH_SLICE_RECORDS
from coord.node.core.ports import Sink
from coord.node.watches.delivery import Delivery
from coord.node.watches.fragments import Fragment, FragmentCache, Query
from coord.node.watches.revision_scan import Span
from coord.node.watches.watcher import Watch

Steps = Generator[bool, None, str | None]
"""A generator that sends one revision. It yields True after progress, and False while the client must read first.

It returns None on success, or the reason why it gave up."""
type WriteRevision = Callable[[Watch, int, Callable[[], Iterator[Fragment]]], Steps]
"""The optional method `write_revision`, with which a `Sink` for another protocol sends a revision to one watch.

Its last argument returns a new iterator over the fragments, so they can be read several times. The generator is closed
if the watch ends first."""

_TOO_LARGE: Final = (
    f"coord: a revision has more than {REPLY_BYTES_MAX // MIB} MiB of events for this watch: create the watch with the "
    "option `fragment`"
)


@define(eq=False)
class _Transfer:
    """The sending of one large revision to those watches of a connection that want the same events."""

    query: Query
    watches: dict[Watch, None] = field(factory=dict)
    steps: Steps | None = None
    reason: str = ""
    """Why the transfer failed, or empty if it has not failed."""


@define(eq=False)
class _Queue:
    """The large revisions that are waiting to be sent to one connection. Only one is sent at a time."""

    moved_at: float
    watches: dict[Watch, _Transfer] = field(factory=dict)
    waiting: dict[tuple[Query, bool | Watch], _Transfer] = field(factory=dict)
    running: _Transfer | None = None


@define
class Transfers:
    """Sends large revisions to watches, in fragments.

    `on_sent` is called with each watch that has received its revision. `on_ended` is called with a watch that cannot
    receive it, and must `drop` that watch. Its reason is empty if the revision was compacted.
    """

    delivery: Delivery
    clock: Callable[[], float]
    on_sent: Callable[[Watch], None]
    on_ended: Callable[[Watch, str], None]
    _fragments: FragmentCache = field(init=False)
    _queues: dict[Sink, _Queue] = field(factory=dict)
    _holds_since: float | None = None
    """The time since which transfers have been delaying a compaction, or None if they are not."""
    _is_collecting: bool = False

    def __attrs_post_init__(self) -> None:
        self._fragments = FragmentCache(self.delivery)

    def add(self, watch: Watch, revision: int, span: Span, *, has_previous: bool) -> None:
        """Queue a large revision for a watch. `has_previous` says whether the revision before it is still readable."""
        keys = watch.key, watch.range_end
        query = Query(revision, keys, span, watch.filter, watch.prev_kv and has_previous)
        queue = self._queues.setdefault(watch.sink, _Queue(self.clock()))
        name = query, watch if _writer_of(watch) is not None else watch.fragment
        transfer = queue.watches[watch] = queue.waiting.setdefault(name, _Transfer(query))
        transfer.watches[watch] = None

    def drop(self, watch: Watch) -> None:
        """Remove a watch from the transfer that it is part of, if any."""
        queue = self._queues.get(watch.sink)
        if queue is not None and (transfer := queue.watches.pop(watch, None)) is not None:
            del transfer.watches[watch]
            if not transfer.watches and transfer is queue.running:
                self._stop(watch.sink, queue)
            if not queue.watches:
                self.forget(watch.sink)

    def forget(self, sink: Sink) -> None:
        """Cancel all transfers to a connection."""
        queue = self._queues.pop(sink, None)
        if queue is not None:
            self._stop(sink, queue)
            if not self._queues:
                self._fragments.clear()
                self._holds_since = None

    def feed(self, work_max: int) -> bool:
        """Advance the transfers round-robin, one step per connection. Return True if `work_max` cut this short."""
        ready = list(self._queues)
        while ready:
            moved = []
            for sink in ready:
                if self.delivery.work >= work_max:
                    return True
                if sink in self._queues and self._step(sink, self._queues[sink]):
                    moved.append(sink)
            ready = moved
        return False

    def is_sending(self, sink: Sink) -> bool:
        """Return True if a large revision is partly sent to this connection."""
        return sink in self._queues and self._queues[sink].running is not None

    def is_reading_below(self, revision: int) -> bool:
        """Return True if the removal of history below `revision` should wait, because a client is reading it."""
        now = self.clock()
        is_read = any(now - queue.moved_at < WATCH_HOLD_IDLE_S for queue, _ in self._below(revision))
        if is_read and self._holds_since is None:
            self._holds_since = now
        return is_read and self._holds_since is not None and now - self._holds_since < WATCH_HOLD_S_MAX

    def end_below(self, revision: int) -> None:
        """End the watches whose transfers need history below `revision`."""
        self._holds_since = None
        for _, watch in list(self._below(revision)):
            self.on_ended(watch, "")

    def _below(self, revision: int) -> Iterator[tuple[_Queue, Watch]]:
        for queue in self._queues.values():
            yield from ((queue, watch) for watch, one in queue.watches.items() if one.query.oldest < revision)

    def _stop(self, sink: Sink, queue: _Queue) -> None:
        transfer, queue.running = queue.running, None
        if transfer is not None and transfer.steps is not None:
            transfer.steps.close()
            self.delivery.outbox.touch(sink)

    def _step(self, sink: Sink, queue: _Queue) -> bool:
        while queue.running is None:
            # Take the newest transfer. Taking the oldest would be slow, because a dict has to skip all the slots that
            # were deleted from its front.
            _, transfer = queue.waiting.popitem()
            if transfer.watches:
                transfer.steps = self._steps(transfer)
                queue.running = transfer
        transfer = queue.running
        assert transfer.steps is not None
        try:
            if not next(transfer.steps):
                return False
        except StopIteration as stop:
            transfer.reason = stop.value or transfer.reason
            self._finish(transfer)
        queue.moved_at = self.clock()
        self.delivery.outbox.touch(sink)
        if sink in self._queues:
            self._queues[sink] = self._queues.pop(sink)
        return True

    def _finish(self, transfer: _Transfer) -> None:
        """Call `on_sent`, or `on_ended` after a failure, for a batch of the watches whose large revision is done.

        The batch is limited so as not to block the main loop. Later calls handle the transfer's remaining watches.
        """
        for watch in list(islice(reversed(transfer.watches), WATCH_SLICE_RECORDS)):
            self.delivery.work += 1
            if transfer.reason:
                self.on_ended(watch, transfer.reason)
            else:
                self.drop(watch)
                self.on_sent(watch)

    def _steps(self, transfer: _Transfer) -> Steps:
        watch = next(iter(transfer.watches))
        write = _writer_of(watch)
        if write is not None:
            return self._send_by(write, watch, transfer.query)
        return self._send_fragments(transfer, watch.sink) if watch.fragment else self._send_whole(transfer, watch.sink)

    def _send_by(self, write: WriteRevision, watch: Watch, query: Query) -> Steps:
        count = 0

        def fragments() -> Iterator[Fragment]:
            nonlocal count
            count = 0
            for fragment in self._fragments.of(query):
                count += fragment.count
                yield fragment

        reason = yield from write(watch, query.revision, fragments)
        self.delivery.events_sent += count
        return reason

    def _send_fragments(self, transfer: _Transfer, sink: Sink) -> Steps:
        is_first = True
        for fragment, is_last in with_last(self._fragments.of(transfer.query)):
            if fragment is not None:
                while sink.is_slow():
                    yield False
                more = None if is_first and is_last else not is_last
                self.delivery.send(
                    list(transfer.watches), transfer.query.revision, fragment.count, [fragment.events()], more
                )
                is_first = False
            yield True
        return None

    def _send_whole(self, transfer: _Transfer, sink: Sink) -> Steps:
        """Send the whole revision as one notification, for watches that do not accept fragments.

        Give up if it exceeds the maximum size of a reply, which clients would reject. Only one such notification is
        built at a time, because the memory budget for client buffers does not count it until it is sent.
        """
        while self._is_collecting or sink.is_slow():
            yield False
        parts = []
        count = 0
        size = 0
        self._is_collecting = True
        try:
            for fragment in self._fragments.of(transfer.query):
                parts.append(fragment.events())
                count = count + fragment.count
                size = size + len(parts[-1])
                if size > REPLY_BYTES_MAX:
                    return _TOO_LARGE
                yield True
        finally:
            self._is_collecting = False
        if count:
            self.delivery.send(list(transfer.watches), transfer.query.revision, count, parts)
        return None


def with_last(fragments: Iterator[Fragment]) -> Iterator[tuple[Fragment | None, bool]]:
    """Yield `(fragment, is_last)` for each fragment that has events. A None fragment only allows a pause."""
    held = None
    for fragment in fragments:
        if fragment.count:
            yield held, False
            held = fragment
        else:
            yield None, False
    yield held, True


def _writer_of(watch: Watch) -> WriteRevision | None:
    return getattr(watch.sink, "write_revision", None)
