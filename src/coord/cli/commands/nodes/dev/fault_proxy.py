"""A TCP proxy (`Relay`) in front of each local node, which injects faults into the links between peers.

A node advertises its relay's address as its peer URL. A fault applies to a *directed* link, from the dialing peer to
the node. All peers dial the same relay, since all nodes have the same flags. The relay therefore identifies the dialer
from the first message on a link, the hello, which contains the dialer's peer URL (S2).

A relay only listens while its node does. So a connection to a killed node is refused immediately, as it would be
without relays, and the peer concludes in the same way that the process has died (S10).
"""

from __future__ import annotations

import math
import socket
import struct
from collections import deque
from collections.abc import Mapping
from typing import Final

import trio
from attrs import define, field, frozen

from coord.codec import encode
from coord.errors import ProtocolViolation

HOST: Final = "127.0.0.1"
_CHUNK_BYTES: Final = 64 * 1024
_DELAYED_CHUNKS_MAX: Final = 256
_PACKET_BYTES: Final = 4 * 1024
"""A link with limited bandwidth delivers data in pieces of this size."""
_HELLO_BYTES_MAX: Final = 256 * 1024
_PROBE_INTERVAL_S: Final = 0.05
_DYING_S: Final = 0.005
"""How long to wait after a connection closes before probing the node. A killed process closes its sockets one by one,
so its listener may briefly outlive the connection."""
_HEAD_END: Final = b"\r\n\r\n"
_RESET: Final = struct.pack("ii", 1, 0)
"""The `SO_LINGER` value with a timeout of zero, which makes `close` send a TCP reset."""


@frozen
class LinkFault:
    """The faults to inject into a link between two peers.

    - `is_cut`: open connections are reset, and so is each new one.
    - `is_silent`: connections stay open but deliver nothing, as with packet loss. The data arrives when the fault ends.
    - `delay_s`: the one-way delay.
    - `bytes_left`: the connection is reset after the dialer has sent this many more bytes, even in mid-frame.
    - `bytes_per_s`: the bandwidth in each direction, or 0 for no limit.
    """

    is_cut: bool = False
    is_silent: bool = False
    delay_s: float = 0.0
    bytes_left: int | None = None
    bytes_per_s: int = 0


HEALTHY: Final = LinkFault()


class HelloReader:
    """Extracts the first WebSocket message, the peer's hello, from the bytes that a dialing peer sends. Pure."""

    def __init__(self) -> None:
        self._head = bytearray()
        self._frame = bytearray()
        self._is_past_head = False

    def feed(self, data: bytes) -> tuple[bytes, bytes, bytes | None]:
        """Consume `data`, and return the bytes to forward now, the bytes held back so far, and the hello if complete.

        The hello is the first WebSocket message of a dialing peer, and says which peer it is. The proxy holds it back
        until it knows the sender. The HTTP upgrade request is forwarded, because the node must answer it before the
        peer sends its hello. Raises `ProtocolViolation` if the data is not WebSocket traffic.
        """
        if not self._is_past_head:
            self._head += data
            end = self._head.find(_HEAD_END)
            if end < 0:
                return data, b"", None
            end += len(_HEAD_END)
            self._is_past_head = True
            self._frame += self._head[end:]
            passing = data[: len(data) - len(self._frame)]
        else:
            self._frame += data
            passing = b""
        if max(len(self._head), len(self._frame)) > _HELLO_BYTES_MAX:
            raise ProtocolViolation("the connection from a member did not begin with a hello message")
        return passing, bytes(self._frame), self._message()

    def _message(self) -> bytes | None:
        """Return the payload of the first frame (RFC 6455 §5.2), None while it is not all there."""
        frame = self._frame
        if len(frame) < 2:
            return None
        if not frame[1] & 0x80:
            raise ProtocolViolation("a WebSocket frame from the connecting member must be masked")
        length = frame[1] & 0x7F
        at = 2
        extended = {126: 2, 127: 8}.get(length, 0)
        if extended:
            length = int.from_bytes(frame[2 : 2 + extended], "big")
            at = 2 + extended
        mask = frame[at : at + 4]
        payload = frame[at + 4 : at + 4 + length]
        if len(frame) < at + 4 + length:
            return None
        return bytes(byte ^ mask[position % 4] for position, byte in enumerate(payload))


class _InjectedReset(Exception):
    """Raised to reset a connection because of an injected fault."""


@define(eq=False)
class _Connection:
    """One connection through a relay: `front` comes from the dialer, `back` goes to the node."""

    front: trio.SocketStream
    back: trio.SocketStream
    scope: trio.CancelScope
    dialer: str = ""
    """The name of the node that opened the connection. Empty until its hello message has been read."""
    bytes_left: int | None = None
    is_dropped: bool = False
    open_ends: int = 2

    def reset(self) -> None:
        """Make both sockets send a TCP reset when they are closed, as after a crash or from a middlebox."""
        for stream in (self.front, self.back):
            stream.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)

    async def receive(self, source: trio.SocketStream) -> bytes:
        """Return the next bytes from `source`, or b"" at EOF.

        On a connection dropped by `drop_flows`, a reset counts as EOF, so that it does not reach the other side.
        """
        try:
            return await source.receive_some(_CHUNK_BYTES)
        except trio.BrokenResourceError:
            if self.is_dropped:
                return b""
            raise

    async def discard(self, source: trio.SocketStream) -> None:
        """Discard everything that `source` sends, to simulate a connection that a firewall has silently dropped.

        This is called once for each of the two sockets. The call whose socket closes first blocks, so that the other
        socket stays open and does not learn of the close. The second call returns.
        """
        while await self.receive(source):
            pass
        self.open_ends -= 1
        if self.open_ends:
            await trio.sleep_forever()


@define(eq=False)
class Relay:
    """The proxy in front of one node. It forwards from `port`, which peers dial, to the node's `target_port`.

    `names` maps each advertised peer URL to its node's name.
    """

    port: int
    target_port: int
    names: Mapping[str, str]
    _faults: dict[str, LinkFault] = field(factory=dict)
    _connections: set[_Connection] = field(factory=set)
    _listeners: list[trio.SocketListener] = field(factory=list)
    _changed: trio.Event = field(factory=trio.Event)

    def set_fault(self, dialer: str, fault: LinkFault) -> None:
        """Set the fault for current and future connections from the node named `dialer`."""
        self._faults[dialer] = fault
        for connection in self._connections:
            if connection.dialer == dialer:
                connection.bytes_left = fault.bytes_left
                if fault.is_cut:
                    connection.reset()
                    connection.scope.cancel()
        self._changed.set()
        self._changed = trio.Event()

    def drop_flows(self, dialer: str) -> int:
        """Silently drop the open connections from `dialer`, as a firewall may, and return their number.

        They no longer deliver anything, not even a close. New connections work normally.
        """
        dropped = [one for one in self._connections if one.dialer == dialer and not one.is_dropped]
        for connection in dropped:
            connection.is_dropped = True
        return len(dropped)

    async def run(self) -> None:
        """Relay until cancelled. Raises `OSError` if the port is taken."""
        async with trio.open_nursery() as connections:
            while True:
                if not await self._is_node_listening():
                    await trio.sleep(_PROBE_INTERVAL_S)
                    continue
                self._listeners = await trio.open_tcp_listeners(self.port, host=HOST)
                try:
                    await trio.serve_listeners(self._serve, self._listeners, handler_nursery=connections)
                except* trio.ClosedResourceError:
                    # `_stop_listening` has closed the proxy's listeners because its node has died. Wait for the node to
                    # restart.
                    pass
                finally:
                    self._stop_listening()

    async def _is_node_listening(self) -> bool:
        try:
            stream = await trio.open_tcp_stream(HOST, self.target_port)
        except OSError:
            return False
        await trio.aclose_forcefully(stream)
        return True

    def _stop_listening(self) -> None:
        for listener in self._listeners:
            listener.socket.close()
        self._listeners = []

    async def _serve(self, front: trio.SocketStream) -> None:
        try:
            back = await trio.open_tcp_stream(HOST, self.target_port)
        except OSError:
            self._stop_listening()
            front.socket.close()
            return
        try:
            with trio.CancelScope() as scope:
                await self._forward(_Connection(front, back, scope))
        finally:
            front.socket.close()
            back.socket.close()

    async def _forward(self, connection: _Connection) -> None:
        self._connections.add(connection)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._forward_requests, connection, nursery.cancel_scope)
                await self._copy(connection, connection.back, connection.front)
                nursery.cancel_scope.cancel()
        except* OSError, trio.BrokenResourceError, ProtocolViolation, _InjectedReset:
            connection.reset()
        finally:
            self._connections.discard(connection)
        # The connection may have ended because the node behind this proxy died. Check that before closing the dialing
        # peer's socket: the peer redials immediately, and must then be refused, as it would be without a proxy.
        await trio.sleep(_DYING_S)
        if not await self._is_node_listening():
            self._stop_listening()

    async def _forward_requests(self, connection: _Connection, scope: trio.CancelScope) -> None:
        reader = HelloReader()
        message = None
        held = b""
        while message is None:
            data = await connection.front.receive_some(_CHUNK_BYTES)
            if not data:
                scope.cancel()
                return
            passing, held, message = reader.feed(data)
            if passing:
                await connection.back.send_all(passing)
        connection.dialer = self._dialer_of(message)
        fault = self._fault_of(connection)
        if fault.is_cut:
            raise _InjectedReset
        connection.bytes_left = fault.bytes_left
        await self._copy(connection, connection.front, connection.back, held)
        scope.cancel()

    def _dialer_of(self, hello: bytes) -> str:
        return next((name for url, name in self.names.items() if encode(url) in hello), "")

    async def _copy(
        self, connection: _Connection, source: trio.SocketStream, target: trio.SocketStream, held: bytes = b""
    ) -> None:
        """Copy data in one direction until EOF. Reading continues while chunks are delayed, so delays do not add up."""
        delayed = deque([(self._due_at(connection), held)] if held else [])
        while not connection.is_dropped:
            due_at = delayed[0][0] if delayed else math.inf
            if due_at <= trio.current_time():
                if not (data := delayed.popleft()[1]):
                    return
                await self._deliver(connection, target, data)
            elif len(delayed) >= _DELAYED_CHUNKS_MAX or (delayed and not delayed[-1][1]):
                await trio.sleep_until(due_at)
            else:
                with trio.move_on_at(due_at):
                    data = await connection.receive(source)
                    delayed.append((self._due_at(connection), data))
        await connection.discard(source)

    def _due_at(self, connection: _Connection) -> float:
        return trio.current_time() + self._fault_of(connection).delay_s

    async def _deliver(self, connection: _Connection, target: trio.SocketStream, data: bytes) -> None:
        await self._wait_while_silent(connection)
        if target is connection.back and connection.bytes_left is not None:
            if len(data) > connection.bytes_left:
                await target.send_all(data[: connection.bytes_left])
                raise _InjectedReset
            connection.bytes_left -= len(data)
        while data and (bytes_per_s := self._fault_of(connection).bytes_per_s):
            packet = data[:_PACKET_BYTES]
            data = data[_PACKET_BYTES:]
            await trio.sleep(len(packet) / bytes_per_s)
            await target.send_all(packet)
        await target.send_all(data)

    async def _wait_while_silent(self, connection: _Connection) -> None:
        while self._fault_of(connection).is_silent:
            await self._changed.wait()

    def _fault_of(self, connection: _Connection) -> LinkFault:
        return self._faults.get(connection.dialer, HEALTHY)
