"""A client's connection to a simulated node, with a random delay on each request and each response.

It calls the node's `NodePort` directly, as `coord.server` does. The connection ends when the node's process does, and
the outcome of pending calls is then unknown.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

import trio
from attrs import define, field

from coord.codec import decode
from coord.errors import ApiError
from coord.errors import ConnectionLost as ConnectionLost  # pickles of 1.0 look for it here
from coord.mvcc.auth.store import ANONYMOUS, Login
from coord.node.core.ports import NodePort
from coord.node.node import Node
from coord.protocol.ops import Method, Notification, Op
from coord.protocol.write_batches import encode_body
from coord.testing.checks.history import WatchEnd, WatchEvents, WatchProgress, WatchRecord

DELAY_S_MAX = 0.002


class Process(Protocol):
    """What a connection needs from a simulated process."""

    name: str
    connections: dict[Connection, None]
    is_silenced: bool
    unsilenced: trio.Event

    @property
    def node(self) -> Node | None:
        """The running node, or None while the process is down or still starting."""


@define(eq=False)
class Connection:
    """A connection to a simulated process; implements `Sink`."""

    process: Process
    randomness: random.Random
    watches: dict[int, WatchRecord] = field(factory=dict)
    is_slow_reader: bool = False
    """If True, the node treats this client as too slow, so its watches become unsynced and catch up from history."""
    is_lost: bool = False
    login: Login = ANONYMOUS
    _answers: dict[int, list[Any] | None] = field(factory=dict)
    _waiting: dict[int, trio.Event] = field(factory=dict)
    _on_answer: dict[int, Callable[[list[Any]], None]] = field(factory=dict)
    _last_id: int = 0
    _held: list[Callable[[], None]] = field(factory=list)
    """The deliveries of replies and notifications that are held back while the member is cut off from its clients."""

    def __attrs_post_init__(self) -> None:
        self.process.connections[self] = None

    async def write(self, client: int, low: int, write: list[Any], timeout_s: float) -> tuple[int, Any]:
        """Send one write and return its revision and result. Raises `ApiError` and `ConnectionLost`."""
        body = encode_body([write])
        timeout_ms = max(1, int(timeout_s * 1000))

        def send(node: NodePort, request_id: int) -> None:
            node.writes(self, client, low, [(request_id, timeout_ms)], body, decode(body))

        return await self._call(send)

    async def request(
        self,
        method: Method,
        arguments: list[Any],
        timeout_s: float,
        on_answer: Callable[[list[Any]], None] | None = None,
    ) -> tuple[int, Any]:
        """Send a request that is not a write, and return its revision and result. Raises what `write` raises.

        `on_answer` is called as soon as the reply arrives, so it sees the reply in order with the watch notifications.
        """
        timeout_ms = max(1, int(timeout_s * 1000))

        def send(node: NodePort, request_id: int) -> None:
            node.request(self, request_id, int(method), timeout_ms, arguments)

        return await self._call(send, on_answer)

    async def put(self, key: bytes, value: bytes, timeout_s: float = 5.0) -> int:
        """Put a key, and return the revision. Raises what `write` raises."""
        revision, _ = await self.write(0, 0, [0, int(Op.PUT), None, [key, value]], timeout_s)
        return revision

    async def get(self, key: bytes, timeout_s: float = 5.0) -> bytes | None:
        """Return a key's newest value, by a linearizable read. Raises what `write` raises."""
        _, (pairs, _, _) = await self.request(Method.RANGE, [key], timeout_s)
        return pairs[0][5] if pairs else None

    async def watch(self, record: WatchRecord, tick: Callable[[], int]) -> None:
        """Create a watch, which notes what it receives in `record`. Raises what `write` raises."""
        watch_id = len(self.watches) + 1
        self.watches[watch_id] = record
        arguments = [record.key, record.range_end, record.requested_start, watch_id, record.no_put, record.no_delete]
        try:
            _, made = await self.request(Method.WATCH_CREATE, [*arguments, record.prev_kv], 5.0)
        except BaseException:
            # The call failed, so it is unknown whether the watch was created. Its events cannot be checked without a
            # start revision, so collect them in a throwaway record.
            self.watches[watch_id] = WatchRecord(record.client, b"", b"", 0, 0)
            record.received = []
            raise
        record.start = made[1]
        record.created_order = tick()
        record.created_at = trio.current_time()

    async def progress(self) -> None:
        """Request a progress notification, and record its revision for every active watch of this connection."""

        def note(answer: list[Any]) -> None:
            if len(answer) == 3:
                self._note_progress(answer[2])

        await self.request(Method.WATCH_PROGRESS, [], 2.0, note)

    def read_slowly(self, is_slow: bool) -> None:
        """Set whether this client falls behind with its watches."""
        self.is_slow_reader = is_slow

    def _note_progress(self, revision: int) -> None:
        for record in self.watches.values():
            if record.start and not record.has_ended:
                record.received.append(WatchProgress(revision))

    def close(self) -> None:
        """Close the connection, and let the node forget it."""
        if not self.is_lost:
            node = self.process.node
            self.lose()
            if node is not None:
                node.service.forget(self)

    def lose(self) -> None:
        """End the connection, because the process is dead. Waiting calls fail."""
        self.is_lost = True
        self.process.connections.pop(self, None)
        for event in self._waiting.values():
            event.set()

    def deliver_held(self) -> None:
        """Deliver the replies and notifications that were held back while the member was cut off from its clients."""
        held, self._held = self._held, []
        for deliver in held:
            deliver()

    # -- The `Sink` methods, which the node calls.

    def reply(self, reply: bytes) -> None:
        if self.process.is_silenced:
            self._held.append(partial(self.reply, reply))
            return
        if self.is_lost:
            return
        answer = decode(reply)
        if answer[0] in self._waiting:
            if answer[0] in self._on_answer:
                self._on_answer[answer[0]](answer)
            self._answers[answer[0]] = answer
            self._waiting[answer[0]].set()

    def notify(self, notification: bytes) -> None:
        if self.process.is_silenced:
            self._held.append(partial(self.notify, notification))
            return
        if self.is_lost:
            return
        kind, ids, *rest = decode(notification)
        if not ids:
            self._note_progress(rest[0])
        item: WatchEvents | WatchProgress | WatchEnd
        for watch_id in ids:
            if kind == Notification.EVENTS:
                item = WatchEvents(rest[0], rest[1], len(rest) > 2 and rest[2])
            elif kind == Notification.PROGRESS:
                item = WatchProgress(rest[0])
            else:
                item = WatchEnd(rest[0], rest[1])
            if watch_id in self.watches:
                self.watches[watch_id].received.append(item)

    def flush(self) -> None:
        """Do nothing, because this simulated connection delivers each message at once and buffers no output."""

    def is_slow(self) -> bool:
        return self.is_slow_reader

    # -- helpers

    async def _call(
        self, send: Callable[[NodePort, int], None], on_answer: Callable[[list[Any]], None] | None = None
    ) -> tuple[int, Any]:
        await trio.sleep(self.randomness.uniform(0, DELAY_S_MAX))
        while self.process.is_silenced and not self.is_lost:
            await self.process.unsilenced.wait()
        node = self.process.node
        if self.is_lost or node is None:
            raise ConnectionLost(f"{self.process.name} is not running")
        self._last_id += 1
        request_id = self._last_id
        event = self._waiting[request_id] = trio.Event()
        if on_answer is not None:
            self._on_answer[request_id] = on_answer
        try:
            send(node.service, request_id)
            await event.wait()
            await trio.sleep(self.randomness.uniform(0, DELAY_S_MAX))
        finally:
            del self._waiting[request_id]
            self._on_answer.pop(request_id, None)
        answer = self._answers.pop(request_id, None)
        if answer is None or self.is_lost:
            raise ConnectionLost(f"{self.process.name} has ended")
        if len(answer) > 3:
            error = ApiError.from_wire(answer[3])
            error.revision = answer[1]
            raise error
        return answer[1], answer[2]
