"""Sends a revision of any size, in fragments and as fast as each client reads.

A transfer keeps nothing but its position in the revision. So a compaction has to wait for it, or to end it.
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
"""Yields True after each step, and False while the client has to read first. Returns a reason if it gives up."""
WriteRevision = Callable[[Watch, int, Callable[[], Iterator[Fragment]]], Steps]
"""The method `write_revision` of a `Sink` for another protocol. It sends a revision to one watch, and can read the
fragments several times. Its steps are closed if the watch ends before them."""

_TOO_LARGE: Final = (
    f"coord: a revision has more than {REPLY_BYTES_MAX // MIB} MiB of events for this watch: create it with `fragment`"
)


@define(eq=False)
class _Transfer:
    """One revision on its way to watches of a connection with the same query."""

    query: Query
    watches: dict[Watch, None] = field(factory=dict)
    steps: Steps | None = None
    reason: str = ""
    """Why the steps gave up."""


@define(eq=False)
class _Queue:
    """The transfers of a connection. One runs at a time."""

    moved_at: float
    watches: dict[Watch, _Transfer] = field(factory=dict)
    waiting: dict[tuple[Query, bool | Watch], _Transfer] = field(factory=dict)
    running: _Transfer | None = None


@define
class Transfers:
    """`on_sent` takes a watch that has got its revision.

    `on_ended` takes one that cannot get it, and has to `drop` it. The reason is empty if the revision is compacted.
    """

    delivery: Delivery
    clock: Callable[[], float]
    on_sent: Callable[[Watch], None]
    on_ended: Callable[[Watch, str], None]
    _fragments: FragmentCache = field(init=False)
    _queues: dict[Sink, _Queue] = field(factory=dict)
    _holds_since: float | None = None
    """Since when a compaction has been waiting."""
    _is_collecting: bool = False

    def __attrs_post_init__(self) -> None:
        self._fragments = FragmentCache(self.delivery)

    def add(self, watch: Watch, revision: int, span: Span, *, has_previous: bool) -> None:
        """Send a revision to a watch. `has_previous` says if the revision before it can be read."""
        keys = watch.key, watch.range_end
        query = Query(revision, keys, span, watch.filter, watch.prev_kv and has_previous)
        queue = self._queues.setdefault(watch.sink, _Queue(self.clock()))
        name = query, watch if _writer_of(watch) is not None else watch.fragment
        transfer = queue.watches[watch] = queue.waiting.setdefault(name, _Transfer(query))
        transfer.watches[watch] = None

    def drop(self, watch: Watch) -> None:
        """Send no more to a watch, if it has a transfer."""
        queue = self._queues.get(watch.sink)
        if queue is not None and (transfer := queue.watches.pop(watch, None)) is not None:
            del transfer.watches[watch]
            if not transfer.watches and transfer is queue.running:
                self._stop(watch.sink, queue)
            if not queue.watches:
                self.forget(watch.sink)

    def forget(self, sink: Sink) -> None:
        """Send no more to a connection."""
        queue = self._queues.pop(sink, None)
        if queue is not None:
            self._stop(sink, queue)
            if not self._queues:
                self._fragments.clear()
                self._holds_since = None

    def feed(self, work_max: int) -> bool:
        """Let the connections take one step each, in turn. Return True if more can be sent at once."""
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
        """Return True if a connection is in the middle of a revision."""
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
            # The last one: to take the first, a dict would pass over all that were removed before it.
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
        """Let go of some watches. If more are left, the next step ends here again."""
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
        """Send one notification. A client takes none that is larger than a reply.

        One is collected at a time, because the budget of client buffers sees it only when it is sent.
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
    """Yield each fragment that has events, and whether it is the last of them. None is a pause."""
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
