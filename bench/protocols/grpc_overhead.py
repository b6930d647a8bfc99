"""Measures the CPU time that etcd's protocol costs a node for each call, without the work itself.

    make bench NAME=grpc_overhead

The node is replaced by one that answers at once. So this measures HTTP/2, protobuf, the translation and the limits.
Calls come one at a time and fifty at a time. Then the same messages are encoded and decoded by coord's table, and by
Google's compiled runtime. The fastest of many rounds counts, because other programs use the machine too.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from time import process_time
from typing import Any, Final

from aetcd.rpc import kv_pb2, rpc_pb2
from hpack import Encoder

from coord.codec import NULL, encode
from coord.etcd.connection import EtcdConnection
from coord.etcd.encoding.protobuf import ProtobufEncoding, read, write
from coord.node.core.replies import reply_ok
from coord.observe.metrics import Metrics
from coord.protocol.id_run import IdRun, reply_run
from coord.transport.http2 import PREFACE, Http2Server
from coord.transport.http2.frames import DATA, END_HEADERS, END_STREAM, HEADERS, SETTINGS, WINDOW_UPDATE, frame

SECONDS: Final = 2.0
CALLS: Final = 1_000
KEY = b"k0000001"
VALUE = b"v" * 256
REVISION: Final = 1_000_000
FOUND: Final = [KEY, REVISION, REVISION, 1, 0, VALUE]
WIDE_WINDOWS: Final = frame(SETTINGS, 0, 0, b"\0\4\x7f\xff\xff\xff") + frame(WINDOW_UPDATE, 0, 0, b"\x7f\0\0\0")
CALLED: Final = {
    "get": ("/etcdserverpb.KV/Range", write("RangeRequest", [KEY])),
    "put": ("/etcdserverpb.KV/Put", write("PutRequest", [KEY, VALUE])),
}


class Node:
    """Answers everything at once."""

    cluster_id = 0xC0FFEE123456789
    member_id = 0x7123456789
    context = (cluster_id, 3, member_id)
    revision = REVISION
    found = encode([[FOUND], False, 1])

    def writes(self, sink: Any, _client: int, _low: int, ids: Any, _body: bytes, _decoded: Any) -> None:
        if type(ids) is IdRun:
            sink.reply(reply_run(ids.ids, REVISION))
        else:
            for request_id, _ in ids:
                sink.reply(reply_ok(request_id, REVISION, NULL))

    def request(self, sink: Any, request_id: int, *_: Any) -> None:
        sink.reply(reply_ok(request_id, REVISION, self.found))


class Link:
    """Drops what is sent."""

    buffered_bytes = 0
    budget = None

    def count_waiting(self, size_bytes: int) -> None:
        return

    def send_many(self, data: list[bytes]) -> None:
        return


def arrivals(name: str, together: int) -> list[bytes]:
    """Return the data from this many simultaneous callers."""
    path, message = CALLED[name]
    headers = {
        ":method": "POST",
        ":scheme": "http",
        ":path": path,
        ":authority": "127.0.0.1:7379",
        "content-type": "application/grpc",
        "user-agent": "grpc-go/1.83.2",
        "te": "trailers",
    }
    encoder = Encoder()
    data = b"\0" + len(message).to_bytes(4, "big") + message
    calls = [
        frame(HEADERS, END_HEADERS, number, encoder.encode(headers.items())) + frame(DATA, END_STREAM, number, data)
        for number in range(1, 2 * CALLS, 2)
    ]
    return [b"".join(calls[at : at + together]) for at in range(0, CALLS, together)]


def microseconds(prepare: Callable[[], Callable[[], object]]) -> float:
    """Return the shortest time of one of `CALLS` with the function from `prepare`."""
    least = float("inf")
    until = process_time() + SECONDS
    while process_time() < until:
        run = prepare()
        began = process_time()
        run()
        least = min(least, process_time() - began)
    return least / CALLS * 1e6


def connection_for(data: list[bytes]) -> Callable[[], object]:
    """Return a function that passes all arriving data to a new connection."""
    node: Any = Node()
    link: Any = Link()
    connection = EtcdConnection(link, node, Http2Server(), ProtobufEncoding(node), Metrics())
    connection._receive([PREFACE + WIDE_WINDOWS])

    def run() -> None:
        for one in data:
            connection._receive([one])

    return run


def by_table() -> None:
    for _ in range(CALLS):
        read("PutRequest", CALLED["put"][1])
        write("RangeResponse", [None, [[KEY, REVISION, REVISION, 1, VALUE, 0]], False, 1])


def by_runtime() -> None:
    for _ in range(CALLS):
        request = rpc_pb2.PutRequest.FromString(CALLED["put"][1])
        assert (request.key, request.value, request.lease, request.prev_kv) == (KEY, VALUE, 0, False)
        pair = kv_pb2.KeyValue(key=KEY, create_revision=REVISION, mod_revision=REVISION, version=1, value=VALUE)
        rpc_pb2.RangeResponse(kvs=[pair], count=1).SerializeToString()


def main() -> None:
    print("µs a call")
    for name in CALLED:
        for together in (1, 50):
            prepare = partial(connection_for, arrivals(name, together))
            print(f"{name}, {together} at a time: {microseconds(prepare):.1f}")
    print(f"a put read, a pair written, by coord's table: {microseconds(lambda: by_table):.1f}")
    print(f"the same by Google's runtime: {microseconds(lambda: by_runtime):.1f}")


if __name__ == "__main__":
    main()
