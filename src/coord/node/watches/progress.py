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
"""How often all clients get a progress notification for their watches, if anything was written since the last."""


@frozen
class ProgressRequest:
    """A client's request for watch progress. It is answered once all its watches have been sent up to `revision`."""

    sink: Sink
    revision: int
    deadline: float
    answer: Callable[[int | None], None]


@define
class ProgressNotifier:
    """Sends progress notifications, and answers clients' progress requests.

    `watch_sets` has the broadcaster's watches by connection. `interval_s` is etcd's `--watch-progress-notify-interval`.
    """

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
    """No watch can be due for an idle progress notification before this time, so the search is skipped until then."""

    def forget(self, sink: Sink) -> None:
        """Send nothing more to a connection."""
        self.due.pop(sink, None)
        self.requests = [request for request in self.requests if request.sink is not sink]

    def schedule_all(self, revision: int) -> None:
        """Schedule a progress notification to every client, for when the synced watchers have reached `revision`."""
        self._notified_revision = revision
        self._notified_at = self.clock()
        self.due.update(dict.fromkeys(self.watch_sets))

    def turn(self, sent_revision: int) -> None:
        """Answer clients' progress requests, and send a limited batch of the scheduled progress notifications.

        All synced watchers must have been sent every event up to `sent_revision`.
        """
        if self.requests:
            self._answer_requests(sent_revision)
        if self.due and sent_revision >= self._notified_revision:
            for sink in list(islice(self.due, _NOTIFIED_PER_TURN)):
                del self.due[sink]
                self.notify(sink, sent_revision)

    def notify_idle(self, sent_revision: int) -> None:
        """Send a progress notification to the watches with `progress_notify` that have been idle for `interval_s`."""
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
                # S40: a watch that starts at a future revision must not be told of progress before its start.
                and watch.next_revision <= sent_revision + 1
            ]
            for watch in idle:
                (watch.group or watch).last_sent_at = now
            if idle:
                self.delivery.send_progress(sink, idle, sent_revision)
            oldest = min([oldest, *[(watch.group or watch).last_sent_at for watch in asking]])
        self._idle_at = oldest + self.interval_s

    def notify(self, sink: Sink, sent_revision: int) -> None:
        """Send a client one progress notification that covers all of its watches.

        The notification names no watch id, so clients that do not understand it ignore it.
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
                # Wait while a large revision is partly sent. The reply would arrive after events of that revision, but
                # report the revision before it.
                must_wait = self._is_ahead(sink, sent_revision) or self.unsynced.transfers.is_sending(sink)
                reached[sink] = -1 if must_wait else self.unsynced.lowest(sink, sent_revision + 1) - 1
            if reached[sink] >= request.revision:
                # Reply with the revision reached, which may be above the requested one. Events since the request are
                # sent before the reply, so it must cover them too.
                request.answer(reached[sink])
            elif request.deadline <= now:
                request.answer(None)
            else:
                self.requests.append(request)

    def _is_ahead(self, sink: Sink, sent_revision: int) -> bool:
        """Return True if a connection has watches, and all of them start after the next revision.

        S40: such a client may have moved here from a member that is further ahead. Progress from this member would make
        it resume before its watches' start. If only some watches are ahead, the others must still get progress, so
        clients and the etcd gateway repeat this check for each watch.
        """
        watch_set = self.watch_sets.get(sink)
        watches = watch_set.watches.values() if watch_set is not None else ()
        return bool(watches) and all(watch.next_revision > sent_revision + 1 for watch in watches)
