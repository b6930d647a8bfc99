"""Progress notifications: when a client requests one, when a watch is idle, and at compactions.

Methods take `sent_revision`: all synced watchers have been sent every event up to it, and none after it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import islice

from attrs import define, field, frozen

from coord.node.core.ports import Sink
from coord.node.watches.delivery import Delivery
from coord.node.watches.unsynced import UnsyncedWatchers
from coord.node.watches.watcher import WatchSet

_NOTIFIED_PER_TURN = 256
_NOTIFY_INTERVAL_S = 30.0
"""How often all clients get the progress of their watches, if anything was written since."""


@frozen
class ProgressRequest:
    """It is answered when all watches of `sink` have been sent everything up to `revision`."""

    sink: Sink
    revision: int
    deadline: float
    answer: Callable[[int | None], None]


@define
class Progress:
    """`watch_sets` are the broadcaster's connections. `interval_s` is etcd's `--watch-progress-notify-interval`."""

    watch_sets: Mapping[Sink, WatchSet]
    unsynced: UnsyncedWatchers
    delivery: Delivery
    clock: Callable[[], float]
    interval_s: float
    requests: list[ProgressRequest] = field(factory=list)
    due: dict[Sink, None] = field(factory=dict)
    """Connections that must get a progress notification."""
    _notified_revision: int = 0
    _notified_at: float = 0.0
    _idle_at: float = 0.0
    """No watch becomes idle before this time."""

    def forget(self, sink: Sink) -> None:
        """Send nothing more to a connection."""
        self.due.pop(sink, None)
        self.requests = [request for request in self.requests if request.sink is not sink]

    def schedule_all(self, revision: int) -> None:
        """Notify every client, once the synced watchers have reached `revision`."""
        self._notified_revision = revision
        self._notified_at = self.clock()
        self.due.update(dict.fromkeys(self.watch_sets))

    def turn(self, sent_revision: int) -> None:
        """Answer progress requests, and send some of the notifications that are due."""
        if self.requests:
            self._answer_requests(sent_revision)
        if self.due and sent_revision >= self._notified_revision:
            for sink in list(islice(self.due, _NOTIFIED_PER_TURN)):
                del self.due[sink]
                self.notify(sink, sent_revision)

    def notify_idle(self, sent_revision: int) -> None:
        """Send the progress to idle watches with `progress_notify`."""
        now = self.clock()
        if now - self._notified_at >= _NOTIFY_INTERVAL_S and sent_revision > self._notified_revision:
            self.schedule_all(sent_revision)
        if now < self._idle_at:
            return
        oldest = now
        for sink, watch_set in list(self.watch_sets.items()):
            asking = [watch for watch in watch_set.watches.values() if watch.progress_notify]
            idle = [
                watch
                for watch in asking
                if not watch.is_unsynced
                and now - (watch.group or watch).last_sent_at >= self.interval_s
                # S40: a watch from a future revision must not be promised anything below its start.
                and watch.next_revision <= sent_revision + 1
            ]
            for watch in idle:
                (watch.group or watch).last_sent_at = now
            if idle:
                self.delivery.send_progress(sink, idle, sent_revision)
            oldest = min([oldest, *[(watch.group or watch).last_sent_at for watch in asking]])
        self._idle_at = oldest + self.interval_s

    def notify(self, sink: Sink, sent_revision: int) -> None:
        """Send a client the progress of all of its watches.

        The notification names no watch, so clients that do not know it ignore it.
        """
        watch_set = self.watch_sets.get(sink)
        if watch_set is not None and watch_set.watches and not self._is_ahead(sink, sent_revision):
            self.delivery.send_progress(sink, (), self.unsynced.lowest(sink, sent_revision + 1) - 1)

    def _answer_requests(self, sent_revision: int) -> None:
        now = self.clock()
        reached: dict[Sink, int] = {}
        waiting, self.requests = self.requests, []
        for request in waiting:
            sink = request.sink
            if sink not in reached:
                # An answer within a large revision would arrive after its events, and name the revision before.
                must_wait = self._is_ahead(sink, sent_revision) or self.unsynced.transfers.is_sending(sink)
                reached[sink] = -1 if must_wait else self.unsynced.lowest(sink, sent_revision + 1) - 1
            if reached[sink] >= request.revision:
                # Events that came after the request are sent before the answer, so the answer must cover them too.
                request.answer(reached[sink])
            elif request.deadline <= now:
                request.answer(None)
            else:
                self.requests.append(request)

    def _is_ahead(self, sink: Sink, sent_revision: int) -> bool:
        """Return True if a connection has watches, and all of them start after the next revision.

        S40: a client that has moved here from a member further on would resume before its start. One such watch must
        not keep the answer from the others. So clients and the gateway check it again for each watch.
        """
        watch_set = self.watch_sets.get(sink)
        watches = watch_set.watches.values() if watch_set is not None else ()
        return bool(watches) and all(watch.next_revision > sent_revision + 1 for watch in watches)
