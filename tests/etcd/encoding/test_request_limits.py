"""A long request of an etcd client is decoded after its login, in steps, and only up to the limits."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from typing import Any

import pytest

from coord.errors import ApiError, DecodeError
from coord.etcd.encoding import request_limits
from coord.etcd.encoding.json import JsonEncoding
from coord.etcd.encoding.protobuf import ProtobufEncoding, write
from coord.etcd.encoding.request_limits import FIELDS_AT_ONCE
from coord.limits import SHORT_MESSAGE_BYTES
from coord.mvcc.auth.store import user_empty
from tests.etcd.rig import Rig, posted
from tests.integration.cluster import NodeProcess
from tests.server.clients.test_intake import refuse

NO_NODE: Any = None
PROTOBUF = ProtobufEncoding(NO_NODE)
JSON = JsonEncoding(NO_NODE)


@pytest.mark.parametrize("path", ["kv/txn", "watch", "lease/keepalive", "lock/lock", "auth/authenticate"])
def test_a_long_unauthenticated_request_is_refused_undecoded(path: str) -> None:
    rig = Rig()
    rig.node.is_auth_on = True
    rig.node.logins.admit = refuse
    assert user_empty().text in rig.post(path, b"{" + b"?" * SHORT_MESSAGE_BYTES + b"}").answer


@pytest.mark.parametrize(
    ("encoding", "data", "text"),
    [
        (PROTOBUF, b"\x0a\x00" * 100_000, "too many operations"),
        (PROTOBUF, b"\x12\x04\x22\x02\x0a\x00" * 100_000, "too many operations"),
        (PROTOBUF, b"\x78\x00" * 100_000, "more than 8000 fields"),
        (JSON, b'{"compare":[' + b"{}," * 100_000, "too many operations"),
        (JSON, b'{"other":[' + b"[]," * 100_000, "more than 8000 fields"),
    ],
    ids=["compares", "nested", "unknown", "json compares", "json unknown"],
)
def test_decoding_ends_at_the_limit(encoding: Any, data: bytes, text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(request_limits, "ETCD_FIELDS_MAX", 8_000)
    monkeypatch.setattr(request_limits, "ETCD_MESSAGES_MAX", 4_000)
    steps: list[None] = []
    with pytest.raises(ApiError, match=text):
        steps.extend(encoding.read_in_steps("TxnRequest", data))
    assert len(steps) <= 8_000 // FIELDS_AT_ONCE


@pytest.mark.parametrize("encoding", [PROTOBUF, JSON], ids=["protobuf", "json"])
def test_a_long_request_is_decoded_in_steps(encoding: Any) -> None:
    puts = [[None, [b"%d" % number, b"v", 0, False, False, False], None, None] for number in range(3_000)]

    def steps() -> Iterator[None]:
        request = yield from encoding.read_in_steps("TxnRequest", encoding.write("TxnRequest", [[], puts, []]))
        assert request == [[], puts, []]

    assert len(list(steps())) >= 4 * len(puts) // FIELDS_AT_ONCE - 1


def test_a_wrong_value_of_any_depth_or_length_gets_a_short_error() -> None:
    for value in (b"[" * 1_020 + b"]" * 1_020, b'"' + b"9" * 100_000 + b'"'):
        with pytest.raises(DecodeError, match=r"^lease must be a whole number.{0,70}$"):
            JSON.read("PutRequest", b'{"lease":' + value + b"}")
    with pytest.raises(DecodeError, match="more than 1024 numbers"):
        PROTOBUF.read("WatchRequest", write("WatchRequest", [[b"a", b"", 0, False, [0] * 2_000]]))


@pytest.mark.slow
def test_pipelined_requests_are_all_answered(node: NodeProcess) -> None:
    requests = [posted("kv/put", {"key": "YQ==", "value": "YWJj" * size}) for size in (1, 50_000, 10) * 10]
    with socket.create_connection(("127.0.0.1", node.client_port), 30) as link:
        link.sendall(b"".join(requests))
        answers = b""
        while answers.count(b"HTTP/1.1 200") < len(requests):
            data = link.recv(65_536)
            assert data, answers
            answers += data


def test_pipelined_requests_behind_an_open_stream_are_bounded() -> None:
    rig = Rig().post("watch", {})
    server: Any = rig.connection._server
    assert not server.is_full
    server.receive(bytes(2 * SHORT_MESSAGE_BYTES))
    assert server.is_full


def test_json_is_refused_before_it_is_parsed_from_one_message_too_many(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(request_limits, "ETCD_MESSAGES_MAX", 2)
    assert list(JSON.read_in_steps("TxnRequest", b'{"success":[{},{}]}'))
    with pytest.raises(ApiError, match="too many operations"):
        next(JSON.read_in_steps("TxnRequest", b'{"success":[{},{},{}]}'))
