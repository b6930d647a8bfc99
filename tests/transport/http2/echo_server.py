"""A small gRPC server on Trio, to test the HTTP/2 server with real clients.

`python -m tests.transport.http2.echo_server PORT [FILE]` serves until it is stopped. It writes what clients send to
FILE.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable
from pathlib import Path

import trio

from coord.transport.http2 import Called, Cancelled, Ended, Event, HalfClosed, Http2Server, Message

ETCD_ANSWER = bytes.fromhex("0a1b0896ceafe9b598c08f8a0110a5d6a9ba8fc0c7ce3c18c0c4072007")
"""An answer with only the header that all answers of etcd begin with: cluster, member, revision and term."""


class Echo:
    """Answers the calls of one connection. The answer depends on the last part of a call's path.

    `Stream` sends each message back at once, `Fail` ends with status 5, `Never` does not answer, and `Large` sends as
    many bytes as its message says. Calls of etcd's clients get an empty answer. All others get their own message back.
    """

    def __init__(self) -> None:
        self.server = Http2Server()
        self.calls: dict[int, Called] = {}
        self.seen: list[Event] = []

    def receive(self, data: bytes) -> bool:
        """Handle received data. Return False when the connection is over."""
        events = self.server.receive(data)
        for event in events:
            self.on_event(event)
        self.seen += events
        return not (events and isinstance(events[-1], Ended))

    def on_event(self, event: Event) -> None:
        server = self.server
        match event:
            case Called(stream, path):
                self.calls[stream] = event
                if path.endswith("/Fail"):
                    server.finish(stream, 5, "nothing is here: 100 % sure, Grüße\n")
            case Message(stream, data):
                method = self.calls[stream].path.rpartition("/")[2]
                if method == "Stream":
                    server.send(stream, data)
                elif method == "Large":
                    server.answer(stream, bytes(int(data)))
                elif self.calls[stream].path.startswith("/etcdserverpb."):
                    server.answer(stream, ETCD_ANSWER)
                elif method != "Never":
                    server.answer(stream, data)
            case HalfClosed(stream) if self.calls[stream].path.endswith("/Stream"):
                server.finish(stream)
            case Cancelled(stream):
                self.calls.pop(stream)


async def serve(stream: trio.abc.Stream, echo: Echo, record: Callable[[bytes], object] = len) -> None:
    """Serve one connection until either side ends it."""
    async with stream:
        is_going = True
        while is_going:
            for chunk in iter(lambda: b"".join(echo.server.data_to_send()), b""):
                await stream.send_all(chunk)
            data = await stream.receive_some(65_536)
            record(data)
            is_going = bool(data) and echo.receive(data)
        await stream.send_all(b"".join(echo.server.data_to_send()))


async def main(port: int, file: Path | None) -> None:
    async def on_connection(stream: trio.SocketStream) -> None:
        recorded = bytearray()
        with contextlib.suppress(trio.BrokenResourceError):
            await serve(stream, Echo(), recorded.extend)
        if file and recorded:
            await trio.Path(file).write_bytes(recorded)

    await trio.serve_tcp(on_connection, port, host="127.0.0.1")


if __name__ == "__main__":
    trio.run(main, int(sys.argv[1]), Path(sys.argv[2]) if len(sys.argv) > 2 else None)
