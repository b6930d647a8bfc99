"""Owns all watches: sends events as they are applied, and feeds unsynced watchers from history.

A *synced* watcher gets its events from the applier. The watches of one connection that want the same events of a
revision share one notification. An *unsynced* watcher starts in the past, or its connection is slow. It gets its events
from the store. Either way, each watch gets the same events in the same order (P6–P8).

A turn is bounded, so synced watchers can be behind the applier for some turns. A revision that is too large for a turn
makes its watchers unsynced, and `large_revisions` sends it in fragments.

No watch is dropped silently (S30). Compaction cancels a watch and says so. A member without a leader cancels all
watches, so that their clients resume elsewhere. A snapshot that replaces the state makes them unsynced.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence

from attrs import define, field

from coord import errors
from coord.codec import uint
from coord.limits import (
    TURN_BUDGET_S,
    WATCH_INBOX_REVISIONS_MAX,
    WATCH_SLICE_RECORDS,
    WATCH_TURN_CONNECTIONS,
    WATCH_TURN_S,
    WATCH_TURN_WORK,
    WATCHES_PER_CONNECTION,
)
from coord.mvcc.apply_result import RawEvent
from coord.mvcc.slicing import SliceBudget, Steps
from coord.node.core.context import Part
from coord.node.core.ports import Sink
from coord.node.core.sink import ClientSink
from coord.node.core.slow_requests import client_of
from coord.node.watches.delivery import Delivery
from coord.node.watches.progress import ProgressNotifier, ProgressRequest
from coord.node.watches.revision_scan import WHOLE, Span, find_spans
from coord.node.watches.synced import SyncedWatchers
from coord.node.watches.unsynced import UnsyncedWatchers
from coord.node.watches.watcher import Watch, WatcherGroup, WatchSet

_DETACHED_PER_CLOCK_CHECK = 256
_UNSYNCED_PER_STEP = 4096
_DENIAL_WORK = 10


@define(eq=False, repr=False)
class WatchBroadcaster(Part):
    """Owns all watches.

    The turn sends all events. The task only makes turns happen by the clock, for slow clients and for idle watches.
    """

    watch_count: int = 0
    by_user: Counter[str] = field(factory=Counter)
    refusal: Callable[[Sink, str, str], errors.ApiError] = field(init=False)
    """Returns the error for a user that has reached one of its limits, here the limit on watches."""
    is_paused: bool = False
    """True while a snapshot replaces the state. Nothing may read it then."""
    delivery: Delivery = field(init=False)
    unsynced: UnsyncedWatchers = field(init=False)
    progress: ProgressNotifier = field(init=False)
    synced: SyncedWatchers = field(factory=SyncedWatchers)
    _watch_sets: dict[Sink, WatchSet] = field(factory=dict)
    _next_ids: dict[Sink, int] = field(factory=dict)
    _leaving: list[dict[int, Watch]] = field(factory=list)
    """The watches of closed connections that have yet to be removed from the index of synced watchers."""
    inbox: deque[tuple[int, Sequence[RawEvent]]] = field(factory=deque)
    _unsent: list[tuple[Sink, dict[Watch | WatcherGroup, list[RawEvent]]]] = field(factory=list)
    """The connections that have yet to be sent `_unsent_revision`, which has already been taken from the inbox."""
    _unsent_revision: int = 0
    _search: Steps[None] | None = None
    """The generator that finds, a slice at a time, which watches match a revision with very many events, or None. That
    revision stays at the head of `inbox`, the queue of unsent revisions, until the search ends."""
    _permission_check: Steps[None] | None = None
    """The unfinished permission check that `cancel_denied` started. Until it ends, sending and applying are paused."""
    _is_behind: bool = False
    """True if the previous attempt to send the queued events hit its limit on time or work before all were sent."""
    _compacted_at_start: list[Watch] = field(factory=list)
    """New watches that start below the compacted revision. They are cancelled in the next call of `turn`, so that the
    client first gets the reply that creates them."""

    def __attrs_post_init__(self) -> None:
        self.context.on_disconnect.append(self.forget)
        self.delivery = Delivery(self.machine, self.outbox, self.clock)
        self.unsynced = UnsyncedWatchers(
            self.machine, self.delivery, self.clock, self.wake, self._make_synced, self._end
        )
        self.progress = ProgressNotifier(
            self._watch_sets, self.unsynced, self.delivery, self.clock, self.options.progress_interval_s
        )

    @property
    def unsynced_count(self) -> int:
        """How many watches are fed from history."""
        return self.unsynced.count

    @property
    def is_idle(self) -> bool:
        """True if no watcher is catching up and no progress request is pending, so that only new events bring work."""
        return self.unsynced.is_empty and not self.progress.requests

    @property
    def events_sent(self) -> int:
        """How many events have been sent. An event counts once for each watch that received it."""
        return self.delivery.events_sent

    @property
    def is_full(self) -> bool:
        """True if the applier should wait, because the event backlog is too long or permissions are being rechecked.

        A slow client cannot cause this, because its watches become unsynced instead.
        """
        is_long = self._is_behind and len(self.inbox) > WATCH_INBOX_REVISIONS_MAX
        return (is_long or self._permission_check is not None) and not self.is_paused

    @property
    def _sent_revision(self) -> int:
        """All synced watchers have been sent everything up to this revision."""
        if self._unsent:
            return self._unsent_revision - 1
        return self.inbox[0][0] - 1 if self.inbox else self.machine.revision

    @property
    def _is_between_revisions(self) -> bool:
        """False while some synced watchers have been sent a revision, and others not."""
        return not self._unsent and self._search is None

    @property
    def _begun_revision(self) -> int:
        """The last revision that is fully or partly sent. A watcher that becomes synced now gets those after it."""
        return self._sent_revision if self._is_between_revisions else self._sent_revision + 1

    def watch_sets(self) -> list[WatchSet]:
        """Return the watches of all connections. Do not change them."""
        return list(self._watch_sets.values())

    def on_events(self, events: Sequence[tuple[int, Sequence[RawEvent]]]) -> None:
        """Queue the events of an applied entry. Callers may skip this while there are no watches."""
        self.inbox.extend(events)

    def create(self, watch: Watch) -> int:
        """Add a watch and return its start revision. Raises `ApiError`.

        As in etcd, a watch that starts below the compacted revision is created and then ended, and the notification
        says why. `watch.next_revision` is the requested start, or 0 for the next revision. If `watch.id` is 0, the node
        chooses one.
        """
        # Each new watch arrives with a fresh `WatchSet`. Use the connection's existing set instead, if it has one.
        watch.watch_set = self._watch_sets.setdefault(watch.sink, watch.watch_set)
        watches = watch.watch_set.watches
        if watch.range_end and watch.range_end != b"\0" and watch.range_end <= watch.key:
            raise errors.InvalidArgument("mvcc: watcher range is empty")
        if watch.id and watch.id in watches:
            raise errors.InvalidArgument("mvcc: duplicate watch ID provided on the WatchStream")
        if len(watches) >= WATCHES_PER_CONNECTION:
            raise errors.ResourceExhausted(f"too many watches on one connection: the limit is {WATCHES_PER_CONNECTION}")
        if not watches:
            watch.watch_set.user = watch.sink.login.name
        self.check_limit(watch.sink, watch.watch_set.user)
        start = watch.next_revision
        if start < 0:
            raise errors.compacted(max(self.machine.compact_revision, 0))
        if not watch.id:
            watch.id = self._choose_id(watch.sink, watches)
        watch.encoded_ids = uint(watch.id)
        if not self.watch_count:
            # Events are not queued while there are no watches. So any events still in `inbox`, the queue of unsent
            # revisions, are stale and may be followed by a gap. Discard them before adding the first watch.
            self._clear_inbox()
        # A watch without a start revision starts after the store's current revision, so it skips the events that were
        # already applied but are still queued for sending.
        watch.next_revision = start or self.machine.revision + 1
        watch.last_sent_at = self.clock()
        watches[watch.id] = watch
        self._count(watch.watch_set, 1)
        if watch.next_revision <= max(self._begun_revision, self.machine.compact_revision - 1):
            self.unsynced.add(watch)
            if watch.next_revision < self.machine.compact_revision:
                self._compacted_at_start.append(watch)
        else:
            self._make_synced(watch)
        self.wake()
        return watch.next_revision

    def check_limit(self, sink: Sink, user: str) -> None:
        """Raise `ApiError` if a user may have no further watch."""
        auth = self.machine.auth
        if auth.is_enabled and user in auth.limits and 0 < auth.limits[user].watches <= self.by_user[user]:
            raise self.refusal(sink, user, "watches")

    def count(self, sink: Sink, user: str, change: int) -> None:
        """Change the number of watches of a connection and of its user. A wait for a queue counts as a watch too."""
        if isinstance(sink, ClientSink):
            sink.activity.watches += change
        self.by_user[user] += change
        if not self.by_user[user]:
            del self.by_user[user]

    def cancel(self, sink: Sink, watch_id: int) -> bool:
        """Remove a watch; False if there is none."""
        watch_set = self._watch_sets.get(sink)
        watch = watch_set.watches.get(watch_id) if watch_set is not None else None
        if watch is not None:
            self._remove(watch)
        return watch is not None

    def forget(self, sink: Sink) -> None:
        """Remove all watches of a connection that has gone."""
        self._leave(sink)
        self._next_ids.pop(sink, None)
        self.progress.forget(sink)

    def when_synced(self, sink: Sink, deadline: float, answer: Callable[[int | None], None]) -> None:
        """Call `answer(revision)` once all watches of `sink` have been sent every event up to `revision` (S30).

        Call `answer(None)` if, at the deadline, a watch still lags, or this member has not reached the start revision
        of any of the watches.
        """
        self.progress.requests.append(ProgressRequest(sink, self.machine.revision, deadline, answer))
        self.wake()

    def notify_progress(self) -> None:
        """Send every client a progress notification for its watches. Call it at each compaction.

        S30: otherwise a watch on keys that seldom change would resume from its last event, which is below the compacted
        revision. It would then be cancelled, although it has missed nothing.
        """
        self.progress.schedule_all(self.machine.revision)
        self.wake()

    def turn(self) -> bool:
        """Send new events to the synced watchers, and then history to the unsynced ones.

        The main loop calls this repeatedly, and each call does a limited amount of work. Return True if more work is
        ready immediately.
        """
        if self.is_paused:
            return False
        if self._leaving:
            self._detach_leaving()
        was_full = self.is_full
        if self._permission_check is not None and next(self._permission_check, self) is not self:
            return True
        self._permission_check = None
        if self.inbox or self._unsent:
            self._send_inbox()
        for watch in self._compacted_at_start:
            if watch.is_open:
                self._end(watch, "")
        self._compacted_at_start.clear()
        # An unsynced watcher must not overtake the synced ones, or the progress reported to its connection could go
        # backwards.
        goes_on = not self.unsynced.is_empty and self.unsynced.feed(self._begun_revision)
        if self._is_between_revisions:
            self.synced.admit(self._sent_revision + 1)
            self.progress.turn(self._sent_revision)
        self._is_behind = bool(self.inbox or self._unsent)
        return goes_on or was_full or self._is_behind or bool(self._leaving or self.progress.due)

    async def run(self) -> None:
        """Resume the watchers of slow clients, and send idle watches their progress, until cancelled."""
        with self.schedule.tick.calling(self._tick):
            while True:
                await self.schedule.second.wait()
                if self.watch_count and not self.is_paused and self._is_between_revisions:
                    self.progress.notify_idle(self._sent_revision)
                    self.wake()

    def cancel_all(self, reason: str) -> None:
        """End every watch with a reason. Its client resumes elsewhere (S30)."""
        if not self.watch_count:
            return
        self.log("watch.stream.ended", watches=self.watch_count, reason=reason)
        self._unsync_unsent()
        sent_revision = self._sent_revision
        for sink, watch_set in list(self._watch_sets.items()):
            if watch_set.watches:
                if not self.is_paused:
                    self.progress.notify(sink, sent_revision)
                self.delivery.send_canceled(sink, list(watch_set.watches.values()), 0, reason)
            self._leave(sink)
        self.wake()

    def cancel_denied(self, denial_of: Callable[[Watch], errors.ApiError | None]) -> None:
        """Cancel the watches that have lost their permission. `denial_of` returns the error, or None."""
        if self.watch_count:
            self._permission_check = self._cancel_denied(denial_of)
            self.wake()

    def _cancel_denied(self, denial_of: Callable[[Watch], errors.ApiError | None]) -> Steps[None]:
        """Check the permissions of all watches in slices (S39), and cancel the watches that are denied."""
        budget = SliceBudget()
        for sink, watch_set in list(self._watch_sets.items()):
            for watch in list(watch_set.watches.values()):
                if budget.should_yield(1):
                    yield
                while not self.machine.auth.merge_slice(sink.login.name):
                    yield
                if watch.is_open and (error := denial_of(watch)) is not None:
                    budget.work += _DENIAL_WORK
                    who = {"peer": sink.login.address, "user": sink.login.name}
                    code = error.code.name.lower()
                    self.log("watch.stream.denied", watch=watch.id, **who, code=code, reason=error.text)
                    # S30: remove the watch before notifying, because a notification can make the sink close and drop
                    # all its watches. This watch would then be subtracted from `watch_count` twice, and at a count of 0
                    # the node stops producing events for the remaining watches.
                    self._remove(watch)
                    self.delivery.send_canceled(sink, [watch], 0, error.text)

    def _tick(self) -> None:
        """Wake the loop while there are unsynced watchers, since no event signals that a slow client has caught up."""
        if not self.unsynced.is_empty:
            self.wake()

    def may_remove(self, revision: int) -> bool:
        """Return True if compaction may now remove the history below `revision`, or False if watches still need it.

        Before returning True, end the watches that are partway through a large revision in that history. S7: they would
        otherwise miss events silently.
        """
        if (self.inbox and self.inbox[0][0] <= revision) or self.unsynced.is_reading_below(revision):
            return False
        self.unsynced.transfers.end_below(revision)
        return True

    def pause(self) -> None:
        """Stop reading the state until `after_install`, because it is being replaced."""
        self.is_paused = True

    def after_install(self, revision_before: int) -> None:
        """Resume after installing a snapshot, which advanced the state from `revision_before` without any events.

        S30: each watch catches up from its own last revision through history, or is cancelled if that is compacted.
        """
        self.is_paused = False
        # A snapshot has advanced the store without producing events. Discard the events that are still queued for
        # sending, and let the watches read them from history, together with the events that the snapshot skipped.
        self._unsync_unsent()
        sent_revision = self.inbox[0][0] - 1 if self.inbox else revision_before
        self._clear_inbox()
        self.unsynced.scan_again()
        self.unsynced.transfers.end_below(self.machine.compact_revision)
        revision = self.machine.revision
        for watch_set in self._watch_sets.values():
            for watch in watch_set.watches.values():
                if watch.is_unsynced:
                    continue
                watch.next_revision = max(watch.next_revision, sent_revision + 1)
                if watch.next_revision <= revision:
                    self.synced.remove(watch)
                    self.unsynced.add(watch)
        self.wake()

    def _send_inbox(self) -> None:
        deadline = self.clock() + WATCH_TURN_S
        work_max = self.delivery.work + WATCH_TURN_WORK
        if self._unsent:
            # Finish the revision that the previous call sent to only some connections. Its list of receivers is stale,
            # because watches may have ended since then.
            if not self._send_unsent(deadline, work_max, is_stale=True):
                return
            # Send progress notifications now, while no revision is partly sent. Under steady load, every call of this
            # method may run out of time in the middle of a revision, so there might be no other chance to send them.
            self.progress.turn(self._sent_revision)
        while self.inbox:
            if self._search is None:
                self._broadcast(*self.inbox[0])
            if self._search is not None and next(self._search, self) is not self:
                return
            self._search = None
            self.inbox.popleft()
            if not self._send_unsent(deadline, work_max, is_stale=False):
                return

    def _broadcast(self, revision: int, changes: Sequence[RawEvent]) -> None:
        """Find the watches that get a revision. For a large revision, start a search that runs in slices instead."""
        self.synced.admit(revision)
        wanted = self.synced.wanted(changes)
        if wanted is None:
            self._search = self._start_transfers(revision)
        else:
            self.delivery.work += len(changes)
            self._unsent = list(wanted.items())
            self._unsent_revision = revision

    def _send_unsent(self, deadline: float, work_max: int, *, is_stale: bool) -> bool:
        """Send the revision `_unsent_revision` to the connections whose watches still lack it.

        Stop early at `deadline`, or when `delivery.work` reaches `work_max`. Return True only if all connections have
        the revision, and the caller may also continue with the next one.
        """
        unsent = self._unsent
        revision = self._unsent_revision
        delivery = self.delivery
        while unsent:
            sink, wanted = unsent.pop()
            if is_stale:
                wanted = {one: changes for one, changes in wanted.items() if one.is_open}
            slow, large = delivery.deliver(sink, revision, wanted)
            if (slow or large) and (left := self._fall_behind(slow, large)):
                unsent.append((sink, {one: wanted[one] for one in [watch.group or watch for watch in left]}))
            if (
                delivery.work >= work_max
                or self.outbox.touched_count >= WATCH_TURN_CONNECTIONS
                or self.clock() >= deadline
            ):
                return not unsent and is_stale
        return delivery.work < work_max

    def _fall_behind(self, slow: Sequence[Watch], large: Sequence[Watch]) -> list[Watch]:
        """Make the watches that could not be sent the current revision unsynced, up to a limit for each call.

        Return the watches beyond that limit, which the caller must handle again.
        """
        revision = self._unsent_revision
        count = _UNSYNCED_PER_STEP
        if lagging := slow[:count]:
            self.log("watch.client.lagging", **client_of(lagging[0].sink), watches=len(lagging), revision=revision)
            self._make_unsynced(lagging, revision)
        self._make_unsynced(large[:count], revision, WHOLE, has_previous=revision > self.machine.compact_revision)
        self.delivery.work += len(slow) + len(large)
        return [*slow[count:], *large[count:]]

    def _unsync_unsent(self) -> None:
        """Make the watches that still lack the partly sent revision unsynced, so that they get it from history.

        All remaining synced watchers are then at the same revision.
        """
        unsent, self._unsent = self._unsent, []
        receivers = [receiver for _, wanted in unsent for receiver in wanted if receiver.is_open]
        self._make_unsynced([watch for receiver in receivers for watch in receiver.watches], self._unsent_revision)

    def _clear_inbox(self) -> None:
        self.inbox.clear()
        self._unsent = []
        self._search = None

    def _start_transfers(self, revision: int) -> Steps[None]:
        """Make each synced watcher with events in a large revision unsynced, and start sending it that revision."""
        has_previous = revision > self.machine.compact_revision
        watches: list[Watch] = []
        for watch_set in self._watch_sets.values():
            watches += [
                one for one in watch_set.watches.values() if not one.is_unsynced and one.next_revision <= revision
            ]
        spans = yield from find_spans(self.machine, revision, watches)
        while watches:
            watch = watches.pop()
            if watch.is_open and (span := spans.get((watch.key, watch.range_end))) is not None:
                self._make_unsynced([watch], revision, span, has_previous=has_previous)
            if len(watches) % WATCH_SLICE_RECORDS == WATCH_SLICE_RECORDS - 1:
                yield

    def _make_unsynced(
        self, watches: Iterable[Watch], revision: int, span: Span | None = None, *, has_previous: bool = False
    ) -> None:
        """Switch watches to reading from history, starting at `revision`.

        If `span` is given, that revision is a large one, and is first sent in fragments.
        """
        for watch in watches:
            watch.next_revision = revision
            self.synced.remove(watch)
            self.unsynced.add(watch, is_scanned=span is None)
            if span is not None:
                self.unsynced.transfers.add(watch, revision, span, has_previous=has_previous)

    def _make_synced(self, watch: Watch) -> None:
        self.synced.add(watch)
        self.wake()

    def _end(self, watch: Watch, reason: str) -> None:
        """Cancel a watch and notify its client. An empty `reason` means that its next revision was compacted."""
        compact_revision = 0 if reason else self.machine.compact_revision
        self.log("watch.stream.canceled", watch=watch.id, compact_revision=compact_revision)
        self._remove(watch)
        self.delivery.send_canceled(watch.sink, [watch], compact_revision, reason)

    def _count(self, watch_set: WatchSet, change: int) -> None:
        self.watch_count += change
        self.count(watch_set.sink, watch_set.user, change)

    def _remove(self, watch: Watch) -> None:
        del watch.watch_set.watches[watch.id]
        self._count(watch.watch_set, -1)
        if watch.is_unsynced:
            self.unsynced.drop(watch)
        else:
            self.synced.remove(watch)

    def _leave(self, sink: Sink) -> None:
        """Remove a connection's watches. They are taken out of the index later, in slices, since there may be many."""
        self.unsynced.forget(sink)
        watch_set = self._watch_sets.pop(sink, None)
        if watch_set is not None:
            watch_set.is_closed = True
            self._count(watch_set, -len(watch_set.watches))
            self._leaving.append(watch_set.watches)
            self.wake()

    def _detach_leaving(self) -> None:
        deadline = self.clock() + TURN_BUDGET_S
        while self._leaving:
            watches = self._leaving[-1]
            for _ in range(min(len(watches), _DETACHED_PER_CLOCK_CHECK)):
                _, watch = watches.popitem()
                if not watch.is_unsynced:
                    self.synced.remove(watch)
            if not watches:
                self._leaving.pop()
            if self.clock() >= deadline:
                return

    def _choose_id(self, sink: Sink, watches: dict[int, Watch]) -> int:
        # Ids count up from 0, and are never reused on a connection. Otherwise a late notification for an ended watch
        # could be mistaken for one for a newer watch.
        chosen = self._next_ids.get(sink, 0)
        while chosen in watches:
            chosen += 1
        self._next_ids[sink] = chosen + 1
        return chosen
