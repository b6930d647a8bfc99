"""Hides from clients the outdated states that a member passes through while it replays the cluster's log (S44).

Those states contain keys that were since deleted, old passwords, and perhaps no authentication at all, so no request
may be checked or answered against them. Instead, each request waits for a ReadIndex round, and is dispatched once this
member has applied up to that index.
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
    """Holds client requests back while a member that started empty or was rolled back has not yet caught up."""

    readiness: Readiness
    dispatcher: Dispatcher
    sync_store: Callable[[Callable[[], None]], None]
    caught_up: trio.Event = field(factory=trio.Event)
    """Set once this member has applied everything up to a read index that a leader confirmed (S29)."""
    is_active: bool = field(init=False)

    def __attrs_post_init__(self) -> None:
        if not self.raft.log.last_index and self.raft.configuration.all_voters != {self.member_id}:
            self.env.directory.begin_replay()
        self.is_active = self.env.directory.is_replaying()
        self.schedule.start.add(self.await_catching_up)
        self.schedule.tick.add(self._end_if_current)

    def await_catching_up(self) -> None:
        """Mark this member as not caught up, until it has applied up to the index of a new ReadIndex round."""
        self.readiness.has_caught_up = False
        self.dispatcher.reader.after_read_index(self._on_caught_up, float("inf"))

    def hold(self, sink: Sink, request_id: int, method: int, timeout_ms: int, arguments: list[Any]) -> None:
        """Delay a client's request until this member has caught up, and then hand it to the dispatcher.

        Requests that need no replicated data are dispatched immediately.
        """
        dispatcher = self.dispatcher
        dispatch = partial(dispatcher.dispatch, sink, request_id, method, timeout_ms, arguments)
        if method in _WITHOUT_DATA:
            dispatch()
            return
        now = self.clock()
        timeout_s = min(timeout_ms, REQUEST_TIMEOUT_MS_MAX) / 1000
        read = Request(sink, request_id, now + (timeout_s or self.options.request_timeout_s), since=now)
        # Queue the held request as `AUTH_STATUS`, which needs no permissions, so that the reader just waits for the
        # ReadIndex round. The dispatcher checks the permissions for the real method afterwards.
        read.method = Method.AUTH_STATUS
        read.size_bytes = size_of(arguments)
        dispatcher.reader.linearizable(read, dispatch)

    def _on_caught_up(self) -> None:
        self.readiness.caught_up()
        self.caught_up.set()
        self._end_if_current()

    def _end_if_current(self) -> None:
        # Also check that the member is not behind now: after a long replay, the read index that it obtained at the
        # start is itself outdated.
        if self.is_active and self.readiness.has_caught_up and not self.readiness.is_behind:
            self._end()

    def _end(self) -> None:
        """End the replay and start serving clients.

        The replay marker on disk is removed only after the store is synced. Otherwise a restart could serve an older
        state.
        """

        def remove_mark() -> None:
            if not self.is_active:
                self.env.directory.end_replay()

        self.is_active = False
        self.sync_store(lambda: self.env.prepare_worker.submit(remove_mark, ignore))
