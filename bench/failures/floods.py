"""Sends a node bytes that no client library would send, and measures the longest pause of its event loop.

    make bench NAME=floods                   all rows
    make bench NAME=floods ARGS="'json-*'"   some of them

`worst_requests.py` has the requests that clients can make, and explains the figures. It needs Linux.
"""

from __future__ import annotations

import itertools
import re
import socket
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from fnmatch import fnmatch
from pathlib import Path
from typing import Any

from hpack import Encoder

import coord
from coord.codec import encode
from coord.etcd.encoding.protobuf import write
from coord.limits import CBOR_ITEMS_MAX, ETCD_MESSAGES_MAX, KIB, MIB, REQUESTS_OPEN_PER_CONNECTION
from coord.protocol.ops import SUBPROTOCOL, Method, Op
from coord.transport.http2 import frames
from coord.transport.http2.stream import pack_prefix
from coord.transport.websocket.frames import masked_binary_frame
from harness.cluster import HOST
from harness.timed_node import LONGEST, numbers_of
from launcher import Server
from worst_requests import PAUSE_MS_MAX, loop_s

OPEN = REQUESTS_OPEN_PER_CONNECTION
CONNECTIONS = {"crowd": 30, "unread": 30, "incomplete": 600}
"""By the last word of a row's name. Other rows have one. Rows that end in `-unread` read no answer."""
STORED = 40
"""How many values of 1.5 MB the node holds for those."""
MEMORY_KIB_MAX = MIB
"""What docs/operations.md recommends for so few keys."""
REFLECTION = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
TXN = "/etcdserverpb.KV/Txn"


def own(*messages: Any) -> bytes:
    head = "GET / HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    head += f"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {'A' * 22}==\r\nSec-WebSocket-Protocol: {SUBPROTOCOL}"
    return f"{head}\r\n\r\n".encode() + b"".join(masked_binary_frame(encode(one)) for one in messages)


def requests(method: int, arguments: list[Any], count: int = OPEN) -> list[Any]:
    return [1, [[number, int(method), 0, arguments] for number in range(1, count + 1)]]


def writes(op: int, arguments: list[Any], count: int = 1) -> list[Any]:
    return [2, 0, 0, [1, 0, count], encode([[0, int(op), None, arguments]] * count)]


def calls(path: str, messages: list[bytes], count: int = 1) -> bytes:
    encoder = Encoder()
    parts = [frames.PREFACE, frames.settings({frames.SETTING_WINDOW_BYTES: 2**30})]
    parts.append(frames.window_update(0, 2**30))
    headers = {":method": "POST", ":scheme": "http", ":path": path, "content-type": "application/grpc"}
    data = b"".join(pack_prefix(0, len(message)) + message for message in messages)
    for stream in range(1, 2 * count, 2):
        parts.append(frames.frame(frames.HEADERS, frames.END_HEADERS, stream, encoder.encode(headers.items())))
        parts += [
            frames.frame(frames.DATA, 0, stream, data[at : at + 16 * KIB]) for at in range(0, len(data), 16 * KIB)
        ]
    return b"".join(parts)


def post(path: str, body: bytes, length: str = "") -> bytes:
    head = f"POST /v3/{path} HTTP/1.1\r\nHost: localhost\r\n{length or f'Content-Length: {len(body)}'}\r\n\r\n"
    return head.encode() + body


def tree(widths: tuple[int, ...], leaf: Callable[[], Any], nest: Callable[[list[Any]], Any]) -> list[Any]:
    return [nest(tree(widths[1:], leaf, nest)) if widths[1:] else leaf() for _ in range(widths[0])]


def deep_and_wide() -> bytes:
    """Thirty levels with a delete each, above puts and deletes in descending order."""
    numbers = itertools.count(99_999, -1)

    def leaf() -> list[Any]:
        key = b"%d" % (number := next(numbers))
        return [int(Op.PUT), [key, b""]] if number % 2 else [int(Op.DELETE_RANGE), [key]]

    branch = tree((14, 15, 15, 16), leaf, lambda inner: [int(Op.TXN), [[], inner, []]])
    for _ in range(30):
        branch = [[int(Op.DELETE_RANGE), [b"a"]], [int(Op.TXN), [[], branch, []]]]
    return own(writes(Op.TXN, [[], branch, []]))


def wide(leaf: list[Any], widths: tuple[int, ...] = (39, 40, 40)) -> bytes:
    branch = tree(widths, lambda: leaf, lambda inner: [None, None, None, [[], inner, []]])
    return calls(TXN, [write("TxnRequest", [[], branch, []])])


ROWS: dict[str, Callable[[], bytes]] = {
    "coord-empty-messages": lambda: own(*[None] * 50_000),
    "coord-malformed": lambda: own([1, [None] * 2 * OPEN]),
    "coord-status": lambda: own(requests(Method.STATUS, [])),
    "coord-logins": lambda: own(requests(Method.AUTHENTICATE, ["a", "b"])),
    "coord-wrong-writes": lambda: own(writes(Op.PUT, [], OPEN)),
    "coord-too-many-writes": lambda: own(writes(Op.PUT, [], 2 * OPEN)),
    "coord-maps": lambda: own(dict.fromkeys(itertools.product((-1, -2), repeat=10), 0)),
    "coord-items": lambda: own([2, 0, 0, [[1, 0]] * 2 * OPEN, encode([[]] * (CBOR_ITEMS_MAX - 1))]),
    "coord-items-crowd": lambda: own([9, [[]] * (CBOR_ITEMS_MAX - 3)]),
    "coord-urls": lambda: own(requests(Method.MEMBER_ADD, [["http://a:1"] * 150_000], 1)),
    "coord-deep-and-wide": deep_and_wide,
    "grpc-keep-alives": lambda: calls("/etcdserverpb.Lease/LeaseKeepAlive", [b""] * 50_000),
    "grpc-reflection": lambda: calls(REFLECTION, [b"\x22\x0fetcdserverpb.KV"] * 20_000),
    "grpc-progress": lambda: calls("/etcdserverpb.Watch/Watch", [b"\x1a\x00"] * 50_000),
    "grpc-long-paths": lambda: calls("/" + "%" * 3_000, [], OPEN),
    "grpc-locks": lambda: calls("/v3lockpb.Lock/Lock", [b"\x10\x01"], OPEN),
    "grpc-short-txns": lambda: calls(TXN, [b"\x0a\x00" * 4_000], 100),
    "grpc-ranges": lambda: wide([[b"a", *[0] * 11, 1], None, None, None]),
    "grpc-compares": lambda: wide([None, None, None, [[[0, 0, b"a"]] * 49, [], []]], (50, 28)),
    "grpc-empty-compares": lambda: calls(TXN, [b"\x0a\x00" * ETCD_MESSAGES_MAX]),
    "grpc-unknown-crowd": lambda: calls(TXN, [b"\x78\x00" * 100_000]),
    "grpc-filters": lambda: calls("/etcdserverpb.Watch/Watch", [write("WatchRequest", [b"\x28\x00" * 250_000])]),
    "json-pieces": lambda: post("lease/keepalive", b"{}" * 50_000),
    "json-objects-crowd": lambda: post("kv/put", b'{"other":[' + b"{}," * 100_000 + b"{}]}"),
    "json-quotes": lambda: post("watch", b"{" + b'"' * MIB),
    "json-chunks": lambda: post("kv/put", b"1\r\n \r\n" * 100_000, "Transfer-Encoding: chunked"),
    "json-pipeline": lambda: post("kv/range", b'{"key":"YQ=="}') + post("none", b"") * 10_000,
    "json-behind-watch": lambda: post("watch", b"{}") + bytes(200 * MIB),
    "json-depth": lambda: post("kv/put", b'{"key":' + b"[" * 1_020 + b"]" * 1_020 + b"}"),
    "coord-ranges-unread": lambda: own(requests(Method.RANGE, [b"k", b"l"], 4)),
    "coord-gets-unread": lambda: own(requests(Method.RANGE, [b"small"])),
    "grpc-gets-unread": lambda: calls("/etcdserverpb.KV/Range", [write("RangeRequest", [b"k0"])], 100),
    "coord-incomplete": lambda: own(bytes(1_900_000))[:-1],
    "grpc-incomplete": lambda: calls(TXN, [bytes(1_900_000)])[:-1],
    "json-incomplete": lambda: post("kv/put", bytes(1_900_000))[:-1],
    "json-digits": lambda: post("kv/put", b'{"lease":"' + b"9" * MIB + b'"}'),
}


def store_values(node: Server) -> None:
    with coord.connect_sync(node.endpoint) as client:
        client.put("small", bytes(4_000))
        for number in range(STORED):
            client.put(f"k{number}", bytes(1_500_000))


def flood(node: Server, data: bytes, connections: int, *, reads: bool) -> None:
    """Send the data on each connection, and wait until the node has nothing left to do."""

    def send(link: socket.socket) -> None:
        with suppress(OSError):
            link.sendall(data)

    def drain(link: socket.socket) -> None:
        with suppress(OSError):
            while link.recv(MIB):
                pass

    links = [socket.create_connection((HOST, node.client_port)) for _ in range(connections)]
    for link, work in itertools.product(links, (send, drain) if reads else (send,)):
        threading.Thread(target=work, args=(link,), daemon=True).start()
    before = 0.0
    while (now := loop_s(node.pid)) > before + 0.05:
        before = now
        time.sleep(0.7)
    for link in links:
        with suppress(OSError), link:
            link.shutdown(socket.SHUT_RDWR)
    time.sleep(0.3)


def main(patterns: list[str]) -> int:
    misses = 0
    for name in [name for name in ROWS if any(fnmatch(name, pattern) for pattern in patterns)]:
        with tempfile.TemporaryDirectory() as directory:
            pauses = Path(directory, "pauses")
            log = Path(directory, "log")
            pauses.write_bytes(bytes(16))
            program = (str(Path(__file__).parents[1] / "harness" / "timed_node.py"), str(pauses))
            node = Server(Path(directory), program=(sys.executable, *program, "serve"))
            node.spawn()
            try:
                node.wait_ready(60)
                kind = name.rpartition("-")[2]
                if kind == "unread":
                    store_values(node)
                numbers = numbers_of(pauses)
                began_s = loop_s(node.pid)
                numbers[LONGEST] = 0.0
                flood(node, ROWS[name](), CONNECTIONS.get(kind, 1), reads=kind != "unread")
                peak_kib = int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{node.pid}/status").read_text())[0])
                pause_ms = numbers[LONGEST] * 1000
                work_s = loop_s(node.pid) - began_s
            finally:
                node.kill()
            is_miss = pause_ms > PAUSE_MS_MAX or peak_kib > MEMORY_KIB_MAX or "connection.failed" in log.read_text()
            misses += is_miss
            print(
                f"{name:24}{pause_ms:6.0f} ms{peak_kib // KIB:6} MiB{work_s:6.1f} s  {'MISSES' * is_miss}", flush=True
            )
    return int(misses > 0)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:] or ["*"]))
