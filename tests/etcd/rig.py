"""A connection of an etcd client without a socket, in front of a node that checks requests and records them."""

from __future__ import annotations

import json
from types import SimpleNamespace
from typing import Any

from coord.errors import ApiError
from coord.etcd.connection import JsonConnection
from coord.etcd.encoding.json import JsonEncoding
from coord.etcd.json_paths import PATHS
from coord.etcd.json_server import JsonServer
from coord.limits import FRAME_BYTES_MAX
from coord.node.core.ports import Sink
from coord.node.core.replies import reply_error, reply_value
from coord.observe.metrics import Metrics
from coord.protocol.check import check_txn, check_write
from coord.protocol.ops import Method, Op
from coord.protocol.ranges import parse_range
from coord.protocol.requests import check_request
from coord.protocol.write_batches import writes_of
from tests.server.fake_node import FakeNode

RESULTS: dict[int, Any] = {Method.ALARM_LIST: [[1, 1], [1, 2], [2, 1]], Method.PASSWORD_HASH: "", Method.USER_GET: []}
"""Other requests get no answer."""


class RecordingNode(FakeNode):
    def __init__(self) -> None:
        super().__init__()
        self.logins = SimpleNamespace(has_password=lambda name: True)
        self.asked: list[tuple[int, list[Any]]] = []

    def writes(self, sink: Sink, client: int, low: int, ids: Any, body: bytes, decoded: list[Any]) -> None:
        for (request_id, _), write in zip(ids, writes_of(decoded), strict=True):
            if error := check_write(write, self.max_txn_ops):
                sink.reply(reply_error(request_id, 0, error))
            else:
                self.asked.append((write[1], write[3]))

    def request(self, sink: Sink, request_id: int, method: int, timeout_ms: int, arguments: list[Any]) -> None:
        try:
            check_request(method, arguments)
            if method == Op.RANGE:
                parse_range(arguments)
            elif method == Method.TXN:
                check_txn(arguments, self.max_txn_ops)
        except ApiError as error:
            sink.reply(reply_error(request_id, 0, error))
            return
        self.asked.append((method, arguments))
        if method in RESULTS:
            sink.reply(reply_value(request_id, 1, RESULTS[method]))


class Rig:
    def __init__(self) -> None:
        self.node = RecordingNode()
        self.sent: list[bytes] = []
        link: Any = SimpleNamespace(
            buffered_bytes=0, closed=None, send_many=self.sent.extend, budget=None, count_waiting=int
        )
        node: Any = self.node
        self.connection = JsonConnection(
            link, node, JsonServer(FRAME_BYTES_MAX, lambda _: None), JsonEncoding(node), Metrics()
        )

    @property
    def answer(self) -> str:
        return b"".join(self.sent).partition(b"\r\n\r\n")[2].decode()

    def post(self, path: str, request: dict[str, Any] | bytes) -> Rig:
        self.connection._receive([posted(path, request)])
        return self


def posted(path: str, request: dict[str, Any] | bytes) -> bytes:
    assert path in PATHS
    body = request if isinstance(request, bytes) else json.dumps(request).encode()
    return f"POST /v3/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body
