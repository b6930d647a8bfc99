"""Keeps clients from the states that a member passes through while it replays the cluster's log (S44).

These states have deleted keys, old passwords, and perhaps no authentication at all. So they decide nothing about a
request: it waits, and is dispatched when a ReadIndex round of its own is applied.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import trio
from attrs import define, field

from coord.limits import REQUEST_TIMEOUT_MS_MAX
from coord.node.core.context import Part
from coord.node.core.ports import Sink
from coord.node.core.request import Request, size_of
from coord.node.dispatch import Dispatcher
from coord.node.reads.readiness import Readiness
from coord.node.storage.worker import ignore
from coord.protocol.ops import Method
from coord.protocol.requests import Trait, methods_with

_WITHOUT_DATA: Final = methods_with(Trait.WITHOUT_DATA)


@define(eq=False, repr=False)
class Replay(Part):
    """Knows whether this member began empty or was rolled back, and has not been current since."""

    readiness: Readiness
    dispatcher: Dispatcher
    sync_store: Callable[[Callable[[], None]], None]
    caught_up: trio.Event = field(factory=trio.Event)
    """Set once a leader has confirmed that everything applied here was current (S29)."""
    is_active: bool = field(init=False)

    def __attrs_post_init__(self) -> None:
        if not self.raft.log.last_index and self.raft.configuration.all_voters != {self.member_id}:
            self.env.directory.begin_replay()
        self.is_active = self.env.directory.is_replaying()
        self.schedule.start.add(self.await_catching_up)
        self.schedule.tick.add(self._end_if_current)

    def await_catching_up(self) -> None:
        """Count as not caught up until a new ReadIndex round is applied."""
        self.readiness.has_caught_up = False
        self.dispatcher.reader.after_read_index(self._on_caught_up, float("inf"))

    def hold(self, sink: Sink, request_id: int, method: int, timeout_ms: int, arguments: list[Any]) -> None:
        """Take a client's request in place of the dispatcher."""
        dispatcher = self.dispatcher
        dispatch = partial(dispatcher.dispatch, sink, request_id, method, timeout_ms, arguments)
        if method in _WITHOUT_DATA:
            dispatch()
            return
        now = self.clock()
        timeout_s = min(timeout_ms, REQUEST_TIMEOUT_MS_MAX) / 1000
        read = Request(sink, request_id, now + (timeout_s or self.options.request_timeout_s), since=now)
        # Anybody may wait for that method. The dispatcher checks the permissions for the real one.
        read.method = Method.AUTH_STATUS
        read.size_bytes = size_of(arguments)
        dispatcher.reader.linearizable(read, dispatch)

    def _on_caught_up(self) -> None:
        self.readiness.caught_up()
        self.caught_up.set()
        self._end_if_current()

    def _end_if_current(self) -> None:
        # After a long replay, the round that it began with is the past too.
        if self.is_active and self.readiness.has_caught_up and not self.readiness.is_behind:
            self._end()

    def _end(self) -> None:
        """Serve clients. A restart may do so only when the store holds this state, or it would serve an older one."""

        def remove_mark() -> None:
            if not self.is_active:
                self.env.directory.end_replay()

        self.is_active = False
        self.sync_store(lambda: self.env.prepare_worker.submit(remove_mark, ignore))
