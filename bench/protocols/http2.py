"""Measures what coord's HTTP/2 layer costs a gRPC call, next to the package `h2`, on recorded data of clients.

    make bench NAME=http2 ARGS="[RECORDING…]"

There is no socket, and no message is decoded. The input is frames and headers. The output is an event for each message,
and an answer of 30 bytes. The result is CPU time, the least of a second of rounds, with calls one at a time and
fifty at a time.

The recording `go` is one caller that pings after each answer, `go-callers` are a hundred callers, and `deadline` has
another timeout in each call. For a new recording, run `python -m tests.transport.http2.echo_server PORT FILE` and a
client that calls it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from time import process_time

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import DataReceived

from coord.transport.http2 import PREFACE, Http2Server, Message

ANSWER = bytes(30)
PREFIXED = b"\0" + len(ANSWER).to_bytes(4, "big") + ANSWER
SECONDS = 1.0
RECORDED = Path(__file__).parents[2] / "tests/transport/http2/recorded"


def chunks(recording: bytes, calls: int) -> Iterator[bytes]:
    """Cut the data after this many DATA frames. Each of them ends a call."""
    at = start = len(PREFACE)
    yield PREFACE
    seen = 0
    while at < len(recording):
        kind = recording[at + 3]
        at += 9 + int.from_bytes(recording[at : at + 3], "big")
        seen += kind == 0
        if kind == 0 and seen % calls == 0:
            yield recording[start:at]
            start = at
    yield recording[start:]


def with_coord(arrivals: list[bytes]) -> int:
    server = Http2Server()
    calls = 0
    for data in arrivals:
        for event in server.receive(data):
            if type(event) is Message:
                server.answer(event.stream, ANSWER)
                calls += 1
        server.data_to_send()
    return calls


def with_h2(arrivals: list[bytes]) -> int:
    connection = H2Connection(H2Configuration(client_side=False, header_encoding="utf-8"))
    connection.local_settings.max_concurrent_streams = 1_000
    connection.initiate_connection()
    calls = 0
    for data in arrivals:
        for event in connection.receive_data(data):
            if isinstance(event, DataReceived):
                stream = event.stream_id
                connection.acknowledge_received_data(event.flow_controlled_length, stream)
                connection.send_headers(stream, ((":status", "200"), ("content-type", "application/grpc")))
                connection.send_data(stream, PREFIXED)
                connection.send_headers(stream, (("grpc-status", "0"),), end_stream=True)
                calls += 1
        connection.data_to_send()
    return calls


def microseconds(serve: Callable[[list[bytes]], int], arrivals: list[bytes]) -> float:
    """Return the shortest time for a call."""
    least = float("inf")
    until = process_time() + SECONDS
    while process_time() < until:
        began = process_time()
        calls = serve(arrivals)
        least = min(least, (process_time() - began) / calls)
    return least * 1e6


def main() -> None:
    print(f"{'µs a call':20} {'together':>8} {'coord':>8} {'h2':>8}")
    for path in [Path(name) for name in sys.argv[1:]] or sorted(RECORDED.glob("*.bin")):
        recording = path.read_bytes()
        for together in (1, 50):
            arrivals = list(chunks(recording, together))
            ours = microseconds(with_coord, arrivals)
            theirs = microseconds(with_h2, arrivals)
            print(f"{path.stem:20} {together:8} {ours:8.1f} {theirs:8.1f}")


if __name__ == "__main__":
    main()
