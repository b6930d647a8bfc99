"""Links in memory, which can be delayed, held and broken. They are for tests and the simulator."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from enum import Enum
from typing import Final

from coord.loops.current import current_loop
from coord.loops.loop import Loop
from coord.transport.link import (
    CLOSE_ABNORMAL,
    CLOSE_NORMAL,
    ROUND_TRIP_INTERVAL_S,
    Link,
    LinkClosed,
    LinkEnd,
    PingTimeouts,
)
from coord.transport.timer import LinkTimer, current_link_timer, ticks
from coord.transport.websocket.frames import close_reason

WINDOW_BYTES: Final = 256 * 1024
"""How many unread bytes one end of a link accepts, like a socket's receive buffer. Further messages stay queued at the
sender."""


class _Control(Enum):
    PING = "ping"
    PONG = "pong"
    TIMED_PING = "timed ping"
    TIMED_PONG = "timed pong"


_PONGS: Final = {_Control.PING: _Control.PONG, _Control.TIMED_PING: _Control.TIMED_PONG}


class MemoryLink(Link):
    """One end of a `MemoryWire`.

    With `ping_timeouts`, it pings the other end and gives up like a link over a socket. An end without a reader answers
    no pings.
    """

    def __init__(
        self,
        name: str,
        peer: str,
        subprotocol: str,
        ping_timeouts: PingTimeouts | None = None,
        loop: Loop | None = None,
    ) -> None:
        self._loop = loop or current_loop()
        self.name = name
        self.peer = peer
        self.subprotocol = subprotocol
        self.other: MemoryLink = self
        """The other end of this in-memory connection. `MemoryWire` sets it when it connects the two ends."""
        self.own_key = b""
        """The certificate key that this end presents, which the other end reads from its `key` property."""
        self.delay_s = 0.0
        """How long sent messages take to arrive."""
        self.is_held = False
        """If True, sent messages are not delivered but stay in this end's send buffer, as during a partition."""
        self.is_stopped = False
        """True while the process at this end is paused. That time does not count toward the ping timeout (S11)."""
        self._outbox: deque[tuple[float, bytes | LinkClosed | _Control]] = deque()
        self._outbox_bytes = 0
        self._inbox: list[bytes] = []
        self._inbox_bytes = 0
        self._inbox_end: LinkClosed | None = None
        self.closed: LinkClosed | None = None
        self._reader: object | None = None
        self._changed = self._loop.parking_lot()
        self._is_transmitting = False
        self._ping_timeouts = ping_timeouts
        self._timer: LinkTimer | None = None
        self._heard_at = self._sent_at = 0
        self._is_pinged = False
        self._due_pongs: dict[_Control, None] = {}
        self._observe_round_trip: Callable[[float], None] | None = None
        self._timed_ping_at: float | None = None
        if ping_timeouts is not None:
            self._timer = current_link_timer()
            self._heard_at = self._sent_at = self._timer.tick
            self._timer.add(self)

    @property
    def key(self) -> bytes:
        """The certificate key that the other end presents. See `Link.key`."""
        return self.other.own_key

    @property
    def buffered_bytes(self) -> int:
        """The size of the sent messages that have not been delivered to the other end yet."""
        return self._outbox_bytes

    def is_receiving(self) -> bool:
        """Return whether a message is on its way here."""
        return self.other.buffered_bytes > 0 and not self.other.is_held

    def peek(self, size_bytes: int) -> bytes:
        """Return the first `size_bytes` of the next message that is still on its way here. See `Link`."""
        return next((item[:size_bytes] for _, item in self.other._outbox if isinstance(item, bytes)), b"")

    def send(self, message: bytes) -> None:
        """Send one message without waiting."""
        if self.closed is None:
            self._post(message, len(message))

    def pong(self) -> None:
        """Send an unsolicited pong, to show the other end that this end is alive. See `Link`."""
        if self.closed is None:
            self._post(_Control.PONG, 0)

    def measure_round_trips(self, observe: Callable[[float], None]) -> None:
        """Send timed pings from now on, and call `observe` with each round-trip time. See `Link`."""
        self._observe_round_trip = observe
        self._send_timed_ping()

    def _send_timed_ping(self) -> None:
        if self._observe_round_trip is not None and self._timed_ping_at is None and self.closed is None:
            self._timed_ping_at = self._loop.now()
            self._post(_Control.TIMED_PING, 0)

    def _post(self, item: bytes | LinkClosed | _Control, size: int) -> None:
        if self._timer is not None:
            self._sent_at = self._timer.tick
        due = self._loop.now() + self.delay_s if self.delay_s else 0.0
        self._outbox.append((due, item))
        self._outbox_bytes += size
        self.transmit()

    def transmit(self) -> None:
        """Deliver the queued messages that are due now. A background task delivers delayed messages later."""
        while self._can_transmit():
            _, item = self._outbox.popleft()
            if isinstance(item, bytes):
                self._outbox_bytes -= len(item)
            self.other._arrive(item)
        self._changed.unpark_all()

    def _can_transmit(self) -> bool:
        if self.is_held or not self._outbox or self.other._inbox_bytes >= WINDOW_BYTES:
            return False
        due = self._outbox[0][0]
        if due and due > self._loop.now():
            if not self._is_transmitting:
                self._is_transmitting = True
                self._loop.spawn(self._transmit_later, name="coord.testing.memory_links")
            return False
        return True

    async def _transmit_later(self) -> None:
        try:
            await self._loop.sleep_until(self._outbox[0][0] if self._outbox else 0.0)
        finally:
            self._is_transmitting = False
        self.transmit()

    def _arrive(self, item: bytes | LinkClosed | _Control) -> None:
        if self._timer is not None:
            self._heard_at = self._timer.tick
            self._is_pinged = False
        if isinstance(item, _Control):
            self._on_control(item)
            return
        if isinstance(item, LinkClosed):
            self._inbox_end = item
        elif self.closed is None and self._inbox_end is None:
            self._inbox.append(item)
            self._inbox_bytes += len(item)
        self._wake_reader()

    def _on_control(self, item: _Control) -> None:
        if self.closed is not None:
            return
        if item in _PONGS:
            if self._reader is None:
                self._due_pongs[_PONGS[item]] = None
            else:
                self._post(_PONGS[item], 0)
        elif item is _Control.TIMED_PONG and self._observe_round_trip is not None and self._timed_ping_at is not None:
            if not self.is_stopped:
                self._observe_round_trip(self._loop.now() - self._timed_ping_at)
            self._timed_ping_at = None

    def on_tick(self, tick: int) -> None:
        """Ping the other end if it has been silent, and close the link if the silence lasts.

        The link timer calls this.
        """
        assert self._timer is not None
        assert self._ping_timeouts is not None
        if self.closed is not None:
            self._timer.remove(self)
        elif self._reader is None or self.is_stopped:
            self._heard_at = tick
        elif tick - self._heard_at > ticks(self._ping_timeouts.give_up_s):
            reason = f"silent for {self._ping_timeouts.give_up_s:g} s"
            self.finish(LinkClosed(CLOSE_ABNORMAL, reason, LinkEnd.SILENT, self._ping_timeouts.give_up_s))
            self._drop_unsent()
        elif tick - self._heard_at > ticks(self._ping_timeouts.idle_s) and not self._is_pinged:
            self._is_pinged = True
            self._post(_Control.PING, 0)
        elif tick - self._heard_at <= 1 and tick - self._sent_at > ticks(self._ping_timeouts.idle_s):
            self.pong()
        if not tick % ticks(ROUND_TRIP_INTERVAL_S):
            self._send_timed_ping()

    def _wake_reader(self) -> None:
        if self._reader is not None:
            self._loop.wake(self._reader)
            self._reader = None

    async def recv_many(self) -> list[bytes]:
        """Wait for a message, and return all messages that have arrived. Raises `LinkClosed`."""
        await self._loop.checkpoint_if_cancelled()
        while self._due_pongs:
            self._post(self._due_pongs.popitem()[0], 0)
        while not self._inbox or self.closed is not None:
            if self.closed is None and self._inbox_end is not None:
                self.closed = self._inbox_end
            if self.closed is not None:
                await self._loop.shielded_checkpoint()
                raise LinkClosed(self.closed.code, self.closed.reason, self.closed.end)
            await self._park_reader()
        await self._loop.shielded_checkpoint()
        messages, self._inbox = self._inbox, []
        self._inbox_bytes = 0
        self.other.transmit()
        return messages

    async def _park_reader(self) -> None:
        if self._reader is not None:
            raise self._loop.busy("another task is already receiving from this link")
        self._reader = self._loop.task()

        def abort(_: object) -> object:
            self._reader = None
            return self._loop.abort_succeeded

        await self._loop.wait(abort)

    async def recv(self) -> bytes:
        """Return the next message. Raises `LinkClosed`."""
        messages = await self.recv_many()
        rest = messages[1:]
        self._inbox = rest + self._inbox
        self._inbox_bytes += sum(map(len, rest))
        return messages[0]

    async def wait_drained(self, to_bytes: int = 0) -> None:
        """Wait until at most `to_bytes` are buffered. Raises `LinkClosed`."""
        await self._loop.checkpoint()
        while self._outbox_bytes > to_bytes and self.closed is None:
            await self._changed.park()
        if self.closed is not None:
            raise LinkClosed(self.closed.code, self.closed.reason, self.closed.end)

    def close(self, code: int = CLOSE_NORMAL, reason: str = "") -> None:
        """Send a close message after the sent data, without waiting."""
        if self.closed is None:
            self.finish(LinkClosed(code, reason, LinkEnd.LOCAL))
            self._post(LinkClosed(code, close_reason(reason), LinkEnd.PEER), 0)

    def finish(self, end: LinkClosed) -> None:
        """Close this end, without telling the other one."""
        if self.closed is None:
            self.closed = end
            self._inbox.clear()
            self._inbox_bytes = 0
            self._wake_reader()
            self._changed.unpark_all()

    def abort(self) -> None:
        """Drop the link and all buffered data at once."""
        if self.closed is None:
            self.finish(LinkClosed(CLOSE_ABNORMAL, "aborted", LinkEnd.LOCAL))
            self._drop_unsent()

    def _drop_unsent(self) -> None:
        """Drop unsent data, and end the stream for the other end."""
        self._outbox.clear()
        self._outbox_bytes = 0
        self._post(LinkClosed(CLOSE_ABNORMAL, "end of stream", LinkEnd.BROKEN), 0)

    async def aclose(self, code: int = CLOSE_NORMAL, reason: str = "") -> None:
        """Close the link and yield to the event loop once. Data that was already sent is still delivered."""
        self.close(code, reason)
        await self._loop.checkpoint()


class MemoryWire:
    """Two connected links: `client` and `server`."""

    def __init__(
        self,
        *,
        client: str = "client",
        server: str = "server",
        subprotocol: str = "",
        delay_s: float = 0.0,
        ping_timeouts: PingTimeouts | None = None,
        loop: Loop | None = None,
    ) -> None:
        self.client = MemoryLink(client, server, subprotocol, ping_timeouts, loop)
        self.server = MemoryLink(server, client, subprotocol, ping_timeouts, loop)
        self.client.other = self.server
        self.server.other = self.client
        self.client.delay_s = self.server.delay_s = delay_s

    def hold(self) -> None:
        """Hold both directions, like a network partition under TCP: nothing is lost, and nothing arrives."""
        self.client.is_held = self.server.is_held = True

    def release(self) -> None:
        """End the simulated partition that `hold` began, and deliver the messages that were held back."""
        for end in (self.client, self.server):
            end.is_held = False
            end.transmit()

    def reset(self) -> None:
        """Break the connection. Both ends notice it at once, and data on its way is lost."""
        for end in (self.client, self.server):
            end.finish(LinkClosed(CLOSE_ABNORMAL, "connection reset", LinkEnd.BROKEN))
            end._outbox.clear()
            end._outbox_bytes = 0
