"""Sends events to a connection. Watches that want the same events of a revision share one notification."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence

from attrs import define

from coord.codec import NULL, array_head, encode, uint
from coord.limits import WATCH_FRAGMENT_BYTES, WATCH_MATCHES_MAX, WATCH_REVISION_RECORDS_MAX
from coord.mvcc.apply_result import RawEvent
from coord.mvcc.machine import StateMachine
from coord.node.core.outbox import Outbox
from coord.node.core.ports import Sink
from coord.node.watches.watcher import Watch, WatcherGroup
from coord.protocol.ops import Notification
from coord.types import EventType

_EVENTS_HEAD = b"\x84" + uint(int(Notification.EVENTS))
_EVENTS_HEAD_FRAGMENT = b"\x85" + uint(int(Notification.EVENTS))
_EVENT_HEADS = {int(kind): b"\x83" + uint(int(kind)) for kind in EventType}
_TRUE = b"\xf5"
_FALSE = b"\xf4"


def receivers_of[R: (Watch, WatcherGroup, Watch | WatcherGroup)](
    changes: Sequence[RawEvent], match: Callable[[bytes], Iterable[R]]
) -> dict[Sink, dict[R, list[RawEvent]]] | None:
    """Match a revision's changes to the watches or watch groups that want them, grouped by connection.

    Return None if the revision is too large, or has too many matches, to be handled in one step.
    """
    count = len(changes)
    if count > WATCH_REVISION_RECORDS_MAX:
        return None
    by_sink: dict[Sink, dict[R, list[RawEvent]]] = {}
    size = matches = 0
    for change in changes:
        if size >> 10 > WATCH_REVISION_RECORDS_MAX or matches > WATCH_MATCHES_MAX:
            return None
        size += len(change[2])
        for receiver in match(change[0]):
            matches += 1
            watch_set = receiver.watch_set
            if not watch_set.is_closed:
                by_sink.setdefault(watch_set.sink, {}).setdefault(receiver, []).append(change)
    return by_sink


_NONE_LEFT: tuple[Sequence[Watch], Sequence[Watch]] = (), ()


@define
class Delivery:
    """Encodes events into notifications, and sends them to the connections."""

    machine: StateMachine
    outbox: Outbox
    clock: Callable[[], float]
    events_sent: int = 0
    work: int = 0
    """A running measure of the work of sending events, by which callers limit each pass of the main loop. It grows by
    one for each event and each KiB.

    Elapsed time would be a poor measure, because most of the cost comes later, when the connections are flushed."""

    def deliver[R: (Watch, WatcherGroup, Watch | WatcherGroup)](
        self, sink: Sink, revision: int, wanted: Mapping[R, list[RawEvent]]
    ) -> tuple[Sequence[Watch], Sequence[Watch]]:
        """Send one revision to the watches of a connection. Watches with identical events share one notification.

        Return two lists of watches that were not served: those whose client is slow, and those whose events exceed the
        size of one fragment.
        """
        groups: dict[tuple[bool, tuple[int, ...]], tuple[list[R], list[RawEvent]]] = {}
        for receiver, changes in wanted.items():
            if receiver.filter is not None:
                changes = list(filter(receiver.filter.passes, changes))
                if not changes:
                    continue
            groups.setdefault((receiver.prev_kv, tuple(map(id, changes))), ([], changes))[0].append(receiver)
        slow, large = _NONE_LEFT
        for (prev_kv, _), (receivers, changes) in groups.items():
            if sink.is_slow():
                slow = _extended(slow, receivers)
                continue
            # Include `prev_kv` unless the revision before this one is compacted. Until then, a key's previous record is
            # still stored, however old it is.
            events = self.encode(changes, prev_kv and revision > self.machine.compact_revision)
            if len(events) < len(changes):
                self.work += WATCH_FRAGMENT_BYTES >> 10
                large = _extended(large, receivers)
            else:
                self.send(receivers, revision, len(events), events)
        return slow, large

    def encode(self, changes: Iterable[RawEvent], with_previous: bool) -> list[bytes]:
        """Encode as many of the events as fit into one fragment, but always at least one."""
        events: list[bytes] = []
        size = 0
        for _, kind, record, previous in changes:
            before = self.machine.backend.read(*previous) if with_previous and previous is not None else NULL
            event = _EVENT_HEADS[kind] + record + before
            size += len(event)
            if size > WATCH_FRAGMENT_BYTES and events:
                break
            events.append(event)
        return events

    def send[R: (Watch, WatcherGroup, Watch | WatcherGroup)](
        self, receivers: Sequence[R], revision: int, count: int, events: Sequence[bytes], more: bool | None = None
    ) -> None:
        """Send `count` events to receivers of one connection. For a fragment, `more` says if another follows."""
        now = self.clock()
        watches = 0
        for receiver in receivers:
            receiver.last_sent_at = now
            watches += len(receiver.watches)
        head, tail = (_EVENTS_HEAD, b"") if more is None else (_EVENTS_HEAD_FRAGMENT, _TRUE if more else _FALSE)
        notification = b"".join((head, _ids(receivers), uint(revision), array_head(count), *events, tail))
        self.events_sent += count * watches
        # The number of watches adds to the work, because an etcd client gets a separate message for each watch.
        self.work += count + (len(notification) >> 10) + (watches >> 2)
        self.notify(receivers[0].sink, notification)

    def notify(self, sink: Sink, notification: bytes) -> None:
        """Buffer one notification."""
        sink.notify(notification)
        self.outbox.touch(sink)

    def send_progress(self, sink: Sink, watches: Sequence[Watch], revision: int) -> None:
        """Notify the client that `watches` have had all events up to `revision`.

        An empty `watches` stands for all watches of the connection.
        """
        self.notify(sink, b"\x83\x01" + _ids(watches) + uint(revision))

    def send_canceled(self, sink: Sink, watches: Sequence[Watch], compact_revision: int, reason: str) -> None:
        """Notify the client that `watches` have ended.

        A nonzero `compact_revision` means that compaction ended them.
        """
        self.notify(sink, b"\x84\x02" + _ids(watches) + encode(compact_revision) + encode(reason))


def _ids(receivers: Sequence[Watch | WatcherGroup]) -> bytes:
    count = sum([len(receiver.watches) for receiver in receivers])
    return b"".join((array_head(count), *[receiver.encoded_ids for receiver in receivers]))


def _extended(watches: Sequence[Watch], receivers: Sequence[Watch | WatcherGroup]) -> list[Watch]:
    found = watches if isinstance(watches, list) else []
    found += [watch for receiver in receivers for watch in receiver.watches]
    return found
