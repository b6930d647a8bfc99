"""Recorded bytes of gRPC clients in several languages: puts, or puts and gets, with or without a timeout of 5 s."""

from __future__ import annotations

from pathlib import Path

import pytest

from coord.transport.http2 import Called, HalfClosed, Message
from tests.transport.http2.echo_server import Echo

RECORDED = sorted(Path(__file__).with_name("recorded").glob("*.bin"))
AGENTS = {"go": "grpc-go/", "python": "grpc-python/", "node": "grpc-node-js/"}


@pytest.mark.parametrize("path", RECORDED, ids=lambda path: path.stem)
@pytest.mark.parametrize("piece_bytes", [100, 65_536])
def test_calls_of_a_real_client_are_read(path: Path, piece_bytes: int) -> None:
    data = path.read_bytes()
    echo = Echo()
    for at in range(0, len(data), piece_bytes):
        assert echo.receive(data[at : at + piece_bytes])
        echo.server.data_to_send()
    calls = [event for event in echo.seen if isinstance(event, Called)]
    assert len(calls) == int(calls[-1].stream / 2 + 1) >= 100
    assert {call.path for call in calls} <= {"/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"}
    for call in calls:
        assert call.metadata["user-agent"].startswith(AGENTS[path.stem.partition("-")[0]])
        assert call.metadata[":authority"] == "127.0.0.1:7001"
        # Python's client rounds the timeout up.
        has_timeout = call.timeout_ms is not None and 3_000 < call.timeout_ms <= 5_100
        assert has_timeout == path.stem.endswith("-deadline")
    # Only puts have a value. So this shows that no call got the headers of another one.
    puts = {event.stream for event in echo.seen if isinstance(event, Message) and b"a value" in event.data}
    if puts:
        assert puts == {call.stream for call in calls if call.path.endswith("/Put")}
    # Equal headers are one object, even if the client's table changed between them.
    assert len({id(call.metadata) for call in calls}) <= 5
    for kind in (Message, HalfClosed):
        assert {event.stream for event in echo.seen if isinstance(event, kind)} == {call.stream for call in calls}
    assert echo.server.open_count == 0
