"""The watch broadcaster sends events as they are applied, and feeds late watches from history.

A *current* watch gets its events from the applier. Each event is encoded once, and each connection gets one
notification for all of its watches. A *late* watch starts in the past, or its connection is slow. It gets its events
from the store. Either way, each watch gets the same events in the same order (P6–P8).

No watch is dropped silently (S30). Compaction ends a watch and says so. A member without a leader ends all watches, so
that their clients go on elsewhere. A snapshot that replaces the state makes them late.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import islice

from attrs import define, field, frozen

from coord import errors
from coord.codec import uint
from coord.limits import TURN_BUDGET_S, WATCHES_PER_CONNECTION
from coord.mvcc.applied import RawEvent
from coord.mvcc.machine import StateMachine
from coord.node.clients.outbox import Outbox
from coord.node.ports import Log, Sink
from coord.node.watches.current import CurrentWatches
from coord.node.watches.delivery import Delivery, Life, Watch
from coord.node.watches.late import LateWatches

_DETACHED_PER_LOOK = 256
_TOLD_PER_TURN = 256
_TELL_INTERVAL_S = 30.0
"""How often clients are told how far their watches have come, if anything was written since."""


@frozen
class Asked:
    """A request to be told when all watches of `sink` have been given everything up to `revision`."""

    sink: Sink
    revision: int
    deadline: float
    answer: Callable[[int | None], None]


@define
class Broadcaster:
    """Owns all watches. `progress_interval_s` is etcd's `--watch-progress-notify-interval`."""

    machine: StateMachine
    outbox: Outbox
    clock: Callable[[], float]
    log: Log
    wake: Callable[[], None]
    progress_interval_s: float
    watch_count: int = 0
    slow_watches: int = 0
    is_held: bool = False
    """True while a snapshot replaces the state. Nothing may look at it then."""
    delivery: Delivery = field(init=False)
    late: LateWatches = field(init=False)
    current: CurrentWatches = field(factory=CurrentWatches)
    _lives: dict[Sink, Life] = field(factory=dict)
    _next_ids: dict[Sink, int] = field(factory=dict)
    _leaving: list[dict[int, Watch]] = field(factory=list)
    """Watches of connections that have gone. They are still in the index."""
    _inbox: list[tuple[int, Sequence[RawEvent]]] = field(factory=list)
    _stillborn: list[Watch] = field(factory=list)
    """Watches that start below the compacted revision. They end in the next turn, after the reply that creates them."""
    _asked: list[Asked] = field(factory=list)
    _untold: dict[Sink, None] = field(factory=dict)
    """Connections that must be told how far their watches have come."""
    _told_revision: int = 0
    _told_at: float = 0.0

    def __attrs_post_init__(self) -> None:
        self.delivery = Delivery(self.machine, self.outbox, self.clock)
        self.late = LateWatches(
            self.machine, self.delivery, self.clock, self.wake, self._make_current, self._end_compacted
        )

    @property
    def late_count(self) -> int:
        """How many watches are fed from history."""
        return self.late.count

    @property
    def events_sent(self) -> int:
        """How many events were sent, counted for each watch."""
        return self.delivery.events_sent

    def on_events(self, events: Sequence[tuple[int, Sequence[RawEvent]]]) -> None:
        """Queue the changes of an entry. This may be left out while nobody watches: a later watch starts after them."""
        self._inbox.extend(events)

    def create(self, watch: Watch) -> int:
        """Add a watch and return its start revision. Raises `ApiError`.

        As in etcd, a watch that starts below the compacted revision is created and then ended, and the notification
        says why. `watch.next_revision` is the requested start, or 0 for the next revision. If `watch.id` is 0, the node
        chooses one.
        """
        # Only the first watch of a connection keeps its own `Life`.
        watch.life = self._lives.setdefault(watch.sink, watch.life)
        watches = watch.life.watches
        if watch.range_end and watch.range_end != b"\0" and watch.range_end <= watch.key:
            raise errors.InvalidArgument("mvcc: watcher range is empty")
        if watch.id and watch.id in watches:
            raise errors.InvalidArgument("mvcc: duplicate watch ID provided on the WatchStream")
        if len(watches) >= WATCHES_PER_CONNECTION:
            raise errors.ResourceExhausted(f"more than {WATCHES_PER_CONNECTION} watches on one connection")
        start = watch.next_revision
        if start < 0:
            raise errors.compacted(max(self.machine.compact_revision, 0))
        if not watch.id:
            watch.id = self._choose_id(watch.sink, watches)
        watch.encoded_ids = uint(watch.id)
        # What is queued here has not been sent, so a watch from now on starts after it.
        current = self.machine.revision
        watch.next_revision = start or current + 1
        watch.spoke_at = self.clock()
        watches[watch.id] = watch
        self.watch_count += 1
        if watch.next_revision <= current:
            self.late.add(watch)
            if watch.next_revision < self.machine.compact_revision:
                self._stillborn.append(watch)
        else:
            self._make_current(watch)
        return watch.next_revision

    def cancel(self, sink: Sink, watch_id: int) -> bool:
        """Remove a watch; False if there is none."""
        life = self._lives.get(sink)
        watch = life.watches.get(watch_id) if life is not None else None
        if watch is not None:
            self._remove(watch)
        return watch is not None

    def forget(self, sink: Sink) -> None:
        """Remove all watches of a connection that has gone."""
        self._leave(sink)
        self._next_ids.pop(sink, None)
        self._untold.pop(sink, None)
        self._asked = [asked for asked in self._asked if asked.sink is not sink]

    def when_current(self, sink: Sink, deadline: float, answer: Callable[[int | None], None]) -> None:
        """Call `answer(revision)` after every event up to `revision` on all watches of `sink` (S30).

        If a watch still lags at the deadline, call `answer(None)`.
        """
        self._asked.append(Asked(sink, self.machine.revision, deadline, answer))
        self.wake()

    def tell_all(self) -> None:
        """Tell every client how far its watches have come, even if they get no events. Call it at a compaction.

        S30: otherwise a watch on something that seldom changes would resume from its last event, below the compacted
        revision. It would end though it has missed nothing.
        """
        self._told_revision, self._told_at = self.machine.revision, self.clock()
        self._untold.update(dict.fromkeys(self._lives))
        self.wake()

    def turn(self) -> bool:
        """Send what was applied, then feed late watches. Return True if more can go on at once."""
        if self.is_held:
            return False
        if self._leaving:
            self._detach_leaving()
        if self._inbox:
            events, self._inbox = self._inbox, []
            for revision, changes in events:
                self._broadcast(revision, changes)
        for watch in self._stillborn:
            if watch.life.watches.get(watch.id) is watch and not watch.life.is_over:
                self._end_compacted(watch)
        self._stillborn.clear()
        goes_on = not self.late.is_empty and self.late.feed()
        self.current.admit(self.machine.revision + 1)
        if self._asked:
            self._answer_asked()
        if self._untold:
            told = list(islice(self._untold, _TOLD_PER_TURN))
            for sink in told:
                del self._untold[sink]
                self._tell_how_far(sink, self.machine.revision)
        return goes_on or bool(self._leaving or self._untold)

    def sweep(self) -> None:
        """Tell idle watches that asked for it how far they have come. Call it about once a second."""
        if self.is_held:
            return
        now = self.clock()
        if now - self._told_at >= _TELL_INTERVAL_S and self.machine.revision > self._told_revision:
            self.tell_all()
        due: dict[Sink, list[Watch]] = {}
        for sink, life in self._lives.items():
            for watch in life.watches.values():
                is_idle = now - (watch.audience or watch).spoke_at >= self.progress_interval_s
                if watch.progress_notify and not watch.is_late and is_idle:
                    due.setdefault(sink, []).append(watch)
        revision = self.machine.revision
        for sink, idle in due.items():
            # A watch from a future revision must not be promised anything below its start.
            idle = [watch for watch in idle if watch.next_revision <= revision + 1]
            for watch in idle:
                (watch.audience or watch).spoke_at = now
            if idle:
                self.delivery.tell_progress(sink, idle, revision)

    def cancel_all(self, reason: str) -> None:
        """End every watch with a reason. Its client resumes elsewhere (S30)."""
        if not self.watch_count:
            return
        self.log("watch.stream.ended", watches=self.watch_count, reason=reason)
        given = self._inbox[0][0] - 1 if self._inbox else self.machine.revision
        for sink, life in list(self._lives.items()):
            if life.watches:
                if not self.is_held:
                    self._tell_how_far(sink, given)
                self.delivery.tell_canceled(sink, list(life.watches.values()), 0, reason)
            self._leave(sink)
        self.wake()

    def judge(self, why_not: Callable[[Watch], str]) -> None:
        """End the watches that are no longer allowed. `why_not` returns the reason, or an empty string."""
        for sink, life in list(self._lives.items()):
            for watch in list(life.watches.values()):
                if not life.is_over and (reason := why_not(watch)):
                    self.log("watch.stream.denied", watch=watch.id, reason=reason)
                    # S30: a sink may end with all its watches when it is told. If this one were still among them, it
                    # would be subtracted twice, and at a count of 0 the node makes no events for the others.
                    self._remove(watch)
                    self.delivery.tell_canceled(sink, [watch], 0, reason)
        self.wake()

    def hold(self) -> None:
        """Stop looking at the state until `after_install`, because it is being replaced."""
        self.is_held = True

    def after_install(self, revision_before: int) -> None:
        """Go on after a snapshot, which moved the state on from `revision_before` without events.

        S30: each watch goes on from its own last revision through history, or ends with the compacted revision.
        """
        self.is_held = False
        # What is queued has not been sent. These events are in history, like those that the snapshot skipped.
        given = self._inbox[0][0] - 1 if self._inbox else revision_before
        self._inbox.clear()
        revision = self.machine.revision
        for life in self._lives.values():
            for watch in life.watches.values():
                if watch.is_late:
                    continue
                watch.next_revision = max(watch.next_revision, given + 1)
                if watch.next_revision <= revision:
                    self.current.remove(watch)
                    self.late.add(watch)
        self.wake()

    def _broadcast(self, revision: int, changes: Sequence[RawEvent]) -> None:
        """Send one revision's events to the current watches. Those of slow connections become late."""
        self.current.admit(revision)
        for sink, wanted in self.current.wanted(changes).items():
            if sink.is_slow():
                lagging = [watch for receiver in wanted for watch in receiver.watches]
                self.log("watch.client.lagging", watches=len(lagging), revision=revision)
                self.slow_watches += len(lagging)
                for watch in lagging:
                    watch.next_revision = revision
                    self.current.remove(watch)
                    self.late.add(watch)
            else:
                self.delivery.deliver(sink, revision, wanted)

    def _make_current(self, watch: Watch) -> None:
        self.current.add(watch)
        self.wake()

    def _end_compacted(self, watch: Watch) -> None:
        floor = self.machine.compact_revision
        self.log("watch.stream.canceled", watch=watch.id, compact_revision=floor)
        self.delivery.tell_canceled(watch.sink, [watch], floor, "")
        self._remove(watch)

    def _answer_asked(self) -> None:
        now = self.clock()
        lowest: dict[Sink, int] = {}
        waiting = []
        for asked in self._asked:
            if asked.sink not in lowest:
                lowest[asked.sink] = self.late.lowest(asked.sink, self.machine.revision + 1)
            if lowest[asked.sink] > asked.revision:
                # Events that came after the question are sent before the answer, so the answer must cover them too.
                asked.answer(lowest[asked.sink] - 1)
            elif asked.deadline <= now:
                asked.answer(None)
            else:
                waiting.append(asked)
        self._asked = waiting

    def _tell_how_far(self, sink: Sink, given: int) -> None:
        """Tell a client how far all of its watches have come. `given` is how far the current ones are.

        The notification names no watch, so clients that do not know it ignore it.
        """
        life = self._lives.get(sink)
        if life is not None and life.watches:
            self.delivery.tell_progress(sink, (), self.late.lowest(sink, given + 1) - 1)

    def _remove(self, watch: Watch) -> None:
        del watch.life.watches[watch.id]
        self.watch_count -= 1
        if watch.is_late:
            self.late.drop(watch)
        else:
            self.current.remove(watch)

    def _leave(self, sink: Sink) -> None:
        """Remove a connection's watches. They leave the index in slices, so that nothing waits for many of them."""
        self.late.forget(sink)
        life = self._lives.pop(sink, None)
        if life is not None:
            life.is_over = True
            self.watch_count -= len(life.watches)
            self._leaving.append(life.watches)
            self.wake()

    def _detach_leaving(self) -> None:
        ends = self.clock() + TURN_BUDGET_S
        while self._leaving:
            watches = self._leaving[-1]
            for _ in range(min(len(watches), _DETACHED_PER_LOOK)):
                _, watch = watches.popitem()
                if not watch.is_late:
                    self.current.remove(watch)
            if not watches:
                self._leaving.pop()
            if self.clock() >= ends:
                return

    def _choose_id(self, sink: Sink, watches: dict[int, Watch]) -> int:
        # Ids rise from 0, and none is used twice. Otherwise a late notification to a watch that has ended could be
        # taken for one to a newer watch.
        chosen = self._next_ids.get(sink, 0)
        while chosen in watches:
            chosen += 1
        self._next_ids[sink] = chosen + 1
        return chosen
