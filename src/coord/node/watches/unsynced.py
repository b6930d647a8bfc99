"""Unsynced watchers start in the past, or have a slow connection. They get their events from history.

Several watchers share each scan of the history, and a scan is limited in watches, revisions and records. A watch is
sent events only as fast as its client reads. A revision that is too large for a scan is sent by `large_revisions.py`,
after which its watches return to the scans.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Callable, Iterable, Sequence
from itertools import islice

from attrs import define, field

from coord.limits import (
    WATCH_CATCH_UP_REVISIONS,
    WATCH_CATCH_UP_WATCHES,
    WATCH_MATCHES_MAX,
    WATCH_REVISION_RECORDS_MAX,
    WATCH_SLICE_RECORDS,
)
from coord.mvcc.apply_result import RawEvent
from coord.mvcc.index.watch_index import WatchIndex
from coord.mvcc.machine import StateMachine
from coord.mvcc.slicing import Steps
from coord.node.core.ports import Sink
from coord.node.watches.delivery import Delivery, receivers_of
from coord.node.watches.large_revisions import Transfers
from coord.node.watches.revision_scan import WHOLE, find_spans
from coord.node.watches.watcher import Watch
from coord.protocol.intervals import interval


class _Matcher:
    """Matches revisions to the watches of one scan."""

    def __init__(self, watches: Sequence[Watch]) -> None:
        self._index: WatchIndex[Watch] = WatchIndex()
        for watch in watches:
            self._index.add(watch.key, watch.range_end, watch)
        self._bounds = sorted({bound for watch in watches for bound in interval(watch.key, watch.range_end) if bound})
        self._at_once_max = WATCH_MATCHES_MAX // len(watches)

    def receivers(self, changes: list[RawEvent]) -> dict[Sink, dict[Watch, list[RawEvent]]] | None:
        """Return what `receivers_of` does, for a revision that fits into a scan."""
        if 1 < len(changes) <= self._at_once_max:
            keys = [change[0] for change in changes]
            if bisect(self._bounds, min(keys)) == bisect(self._bounds, max(keys)):
                # No watch begins or ends among these keys, so a watch that wants one of them wants all.
                by_sink = receivers_of(changes[:1], self._index.match) or {}
                return {sink: dict.fromkeys(watches, changes) for sink, watches in by_sink.items()}
        return receivers_of(changes, self._index.match)


@define
class UnsyncedWatchers:
    """Sends unsynced watchers their events from history.

    `on_synced` is called with each watch that has caught up. `on_ended` is called with a watch that cannot continue,
    and must `drop` that watch. Its reason is empty if the history was compacted.
    """

    machine: StateMachine
    delivery: Delivery
    clock: Callable[[], float]
    wake: Callable[[], None]
    on_synced: Callable[[Watch], None]
    on_ended: Callable[[Watch, str], None]
    transfers: Transfers = field(init=False)
    _watches: dict[Sink, dict[Watch, None]] = field(factory=dict)
    _scanned: dict[Sink, dict[Watch, None]] = field(factory=dict)
    """The unsynced watches that are waiting for a scan of history, by connection. Unsynced watches that have reached a
    revision too large for a scan are left out until they are past that revision."""
    _large: dict[int, list[Watch]] = field(factory=dict)
    """For each large revision, the watches that have reached it, but have not been matched against its events yet."""
    _search: tuple[int, list[Watch], Steps[None]] | None = None

    def __attrs_post_init__(self) -> None:
        self.transfers = Transfers(self.delivery, self.clock, self._pass_revision, self.on_ended)

    @property
    def is_empty(self) -> bool:
        """True if there are no unsynced watchers."""
        return not self._watches

    @property
    def count(self) -> int:
        """The number of unsynced watchers."""
        return sum(map(len, self._watches.values()))

    def lowest(self, sink: Sink, default: int) -> int:
        """Return the lowest revision that an unsynced watcher of `sink` still wants, `default` if it has none."""
        return min((watch.next_revision for watch in self._watches.get(sink, ())), default=default)

    def add(self, watch: Watch, *, is_scanned: bool = True) -> None:
        """Start sending a watch its events from history, from its `next_revision` on.

        With `is_scanned=False`, the watch is left out of scans, because the caller first sends it a large revision.
        """
        watch.is_unsynced = True
        self._watches.setdefault(watch.sink, {})[watch] = None
        if is_scanned:
            self._scanned.setdefault(watch.sink, {})[watch] = None
        self.wake()

    def drop(self, watch: Watch) -> None:
        """Stop sending history to a watch, because it has caught up or ended."""
        _discard(self._watches, watch)
        _discard(self._scanned, watch)
        self.transfers.drop(watch)
        if not self._watches:
            self._large = {}
            self._search = None

    def forget(self, sink: Sink) -> None:
        """Stop sending history to all watches of a connection."""
        self._watches.pop(sink, None)
        self._scanned.pop(sink, None)
        self.transfers.forget(sink)
        if not self._watches:
            self._large = {}
            self._search = None

    def is_reading_below(self, revision: int) -> bool:
        """Return True if compaction below `revision` should wait, because a large revision is still being read."""
        is_searching = self._search is not None and self._search[0] <= revision
        return is_searching or self.transfers.is_reading_below(revision)

    def scan_again(self) -> None:
        """Abandon the search of a large revision and rescan its watches, because a snapshot replaced the state."""
        if self._search is not None:
            self._scan(self._search[1])
            self._search = None

    def feed(self, sent_revision: int) -> bool:
        """Send the watches their history up to `sent_revision`. Return True if more can be sent immediately."""
        delivery = self.delivery
        # Scan history for the ordinary unsynced watches first, and send fragments of large revisions afterwards. One
        # fragment fills a connection's buffer, so in the opposite order the other watches of that connection would
        # never be served.
        goes_on = self._feed_by_scans(sent_revision, delivery.work + 4 * WATCH_REVISION_RECORDS_MAX)
        if self._search is None and self._large:
            revision = next(iter(self._large))
            watches = self._large.pop(revision)
            self._search = revision, watches, self._start_transfers(revision, watches)
        if self._search is not None and next(self._search[2], self) is self:
            self._search = None
            goes_on = True
        goes_on |= self.transfers.feed(delivery.work + 4 * WATCH_SLICE_RECORDS)
        return goes_on or self._search is not None or bool(self._large)

    def _feed_by_scans(self, sent_revision: int, work_max: int) -> bool:
        while ready := self._pick():
            first = min(watch.next_revision for watch in ready)
            last = min(sent_revision, first + WATCH_CATCH_UP_REVISIONS - 1)
            share = [watch for watch in ready if watch.next_revision <= last + 1]
            self.delivery.work += len(ready)
            last, held = self._feed(share, first, last, work_max) if first <= last else (last, set())
            for watch in share:
                if watch in held:
                    continue
                watch.next_revision = max(watch.next_revision, last + 1)
                if watch.next_revision > sent_revision:
                    self.drop(watch)
                    watch.is_unsynced = False
                    self.on_synced(watch)
            if self.delivery.work >= work_max:
                return bool(self._scanned)
        return False

    def _pick(self) -> list[Watch]:
        """Pick the watches for the next scan, up to the limit per scan, and skipping connections that are slow.

        Watches whose history was compacted are ended here. Picked connections move to the back of the queue.
        """
        compact_revision = self.machine.compact_revision
        picked: list[Watch] = []
        for sink in list(self._scanned):
            if sink.is_slow():
                continue
            for watch in list(islice(self._scanned[sink], WATCH_CATCH_UP_WATCHES - len(picked))):
                if watch.next_revision >= compact_revision:
                    picked.append(watch)
                    continue
                self.on_ended(watch, "")
            if sink in self._scanned:
                self._scanned[sink] = self._scanned.pop(sink)
            if len(picked) >= WATCH_CATCH_UP_WATCHES:
                break
        return picked

    def _feed(self, share: Sequence[Watch], first: int, last: int, work_max: int) -> tuple[int, set[Watch]]:
        """Send the watches in `share` their events from revision `first` up to at most `last`.

        Return the last revision sent, and the watches that stopped before it. A watch stops when its client is slow.
        Otherwise it would overflow the connection's hard buffer limit, and would do so again after each reconnect.
        """
        matcher = _Matcher(share)
        held: set[Watch] = set()
        delivery = self.delivery
        with_previous = any(watch.prev_kv for watch in share)
        # The history is read one revision at a time, so that nothing is read in vain when the clients become slow.
        for revision, changes in self.machine.history(
            first, last, with_previous=with_previous, count=WATCH_REVISION_RECORDS_MAX
        ):
            size = 0
            for change in changes:
                size += len(change[2])
            delivery.work += len(changes) + (size >> 10) if changes else WATCH_REVISION_RECORDS_MAX
            by_sink = matcher.receivers(changes) if changes else None
            if by_sink is None:
                waiting = [watch for watch in share if watch.next_revision <= revision and watch not in held]
                self._stop_at(revision, waiting, held)
                self._large.setdefault(revision, []).extend(waiting)
                return revision - 1, held
            for sink, all_wanted in by_sink.items():
                wanted = {
                    one: some for one, some in all_wanted.items() if one.next_revision <= revision and one not in held
                }
                slow, large = delivery.deliver(sink, revision, wanted)
                if not (slow or large):
                    continue
                held.update(slow)
                for watch in slow:
                    watch.next_revision = revision
                self._stop_at(revision, large, held)
                for watch in large:
                    self.transfers.add(watch, revision, WHOLE, has_previous=revision > self.machine.compact_revision)
            if delivery.work >= work_max or len(held) == len(share):
                return revision, held
        return last, held

    def _stop_at(self, revision: int, watches: Iterable[Watch], held: set[Watch]) -> None:
        for watch in watches:
            watch.next_revision = revision
            _discard(self._scanned, watch)
            held.add(watch)

    def _start_transfers(self, revision: int, watches: list[Watch]) -> Steps[None]:
        """Start a transfer for each watch that has events in a large revision. The other watches skip that revision."""
        compact_revision = self.machine.compact_revision
        if revision < compact_revision:
            self._scan(watches)
            return
        spans = yield from find_spans(self.machine, revision, watches)
        while watches:
            watch = watches.pop()
            if watch in self._watches.get(watch.sink, ()):
                if (span := spans.get((watch.key, watch.range_end))) is None:
                    self._pass_revision(watch)
                else:
                    self.transfers.add(watch, revision, span, has_previous=revision > compact_revision)
            if not len(watches) % WATCH_SLICE_RECORDS:
                yield

    def _pass_revision(self, watch: Watch) -> None:
        watch.next_revision += 1
        self.add(watch)

    def _scan(self, watches: Iterable[Watch]) -> None:
        for watch in watches:
            if watch in self._watches.get(watch.sink, ()):
                self.add(watch)


def _discard(table: dict[Sink, dict[Watch, None]], watch: Watch) -> None:
    watches = table.get(watch.sink, {})
    watches.pop(watch, None)
    if not watches:
        table.pop(watch.sink, None)
