"""Tells clients how far their watches have come: when they ask, when a watch is idle, and at compactions.

Each method takes `given`: all current watches have been given every event up to it, and none after it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import islice

from attrs import define, field, frozen

from coord.node.ports import Sink
from coord.node.watches.delivery import Delivery
from coord.node.watches.unsynced import LateWatches
from coord.node.watches.watcher import Life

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
class Progress:
    """`lives` are the broadcaster's connections. `interval_s` is etcd's `--watch-progress-notify-interval`."""

    lives: Mapping[Sink, Life]
    late: LateWatches
    delivery: Delivery
    clock: Callable[[], float]
    interval_s: float
    asked: list[Asked] = field(factory=list)
    untold: dict[Sink, None] = field(factory=dict)
    """Connections that must be told how far their watches have come."""
    _told_revision: int = 0
    _told_at: float = 0.0

    def forget(self, sink: Sink) -> None:
        """Tell nothing more to a connection."""
        self.untold.pop(sink, None)
        self.asked = [asked for asked in self.asked if asked.sink is not sink]

    def tell_all(self, revision: int) -> None:
        """Tell every client how far its watches have come, once the current ones have reached `revision`."""
        self._told_revision, self._told_at = revision, self.clock()
        self.untold.update(dict.fromkeys(self.lives))

    def turn(self, given: int) -> None:
        """Answer those who have asked, and tell some of the others."""
        if self.asked:
            self._answer_asked(given)
        if self.untold and given >= self._told_revision:
            for sink in list(islice(self.untold, _TOLD_PER_TURN)):
                del self.untold[sink]
                self.tell_how_far(sink, given)

    def sweep(self, given: int) -> None:
        """Tell idle watches that asked for it how far they have come."""
        now = self.clock()
        if now - self._told_at >= _TELL_INTERVAL_S and given > self._told_revision:
            self.tell_all(given)
        for sink, life in list(self.lives.items()):
            idle = [
                watch
                for watch in life.watches.values()
                if watch.progress_notify
                and not watch.is_late
                and now - (watch.audience or watch).spoke_at >= self.interval_s
                # S40: a watch from a future revision must not be promised anything below its start.
                and watch.next_revision <= given + 1
            ]
            for watch in idle:
                (watch.audience or watch).spoke_at = now
            if idle:
                self.delivery.tell_progress(sink, idle, given)

    def tell_how_far(self, sink: Sink, given: int) -> None:
        """Tell a client how far all of its watches have come.

        The notification names no watch, so clients that do not know it ignore it.
        """
        life = self.lives.get(sink)
        if life is not None and life.watches and not self._is_ahead(sink, given):
            self.delivery.tell_progress(sink, (), self.late.lowest(sink, given + 1) - 1)

    def _answer_asked(self, given: int) -> None:
        now = self.clock()
        reached: dict[Sink, int] = {}
        waiting, self.asked = self.asked, []
        for asked in waiting:
            sink = asked.sink
            if sink not in reached:
                reached[sink] = -1 if self._is_ahead(sink, given) else self.late.lowest(sink, given + 1) - 1
            if reached[sink] >= asked.revision:
                # Events that came after the question are sent before the answer, so the answer must cover them too.
                asked.answer(reached[sink])
            elif asked.deadline <= now:
                asked.answer(None)
            else:
                self.asked.append(asked)

    def _is_ahead(self, sink: Sink, given: int) -> bool:
        """Return True if a connection has watches, and all of them start after the next revision.

        S40: a client that has moved here from a member further on would resume before its start. One such watch must
        not keep the answer from the others. So clients and the gateway check it again for each watch.
        """
        life = self.lives.get(sink)
        watches = life.watches.values() if life is not None else ()
        return bool(watches) and all(watch.next_revision > given + 1 for watch in watches)
