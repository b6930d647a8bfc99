"""Calls that take several steps, on a node that answers only when the test says so."""

from __future__ import annotations

from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any

import pytest

from coord.codec import encode
from coord.errors import NotFound, Unavailable
from coord.etcd.encoding.protobuf import ProtobufEncoding, read, write
from coord.etcd.services.concurrency import Lock, Observe
from coord.mvcc.auth.store import ANONYMOUS
from coord.node.core.activity import Activity
from coord.node.core.ports import Sink
from coord.node.core.replies import reply_error, reply_value
from coord.observe.metrics import Metrics
from coord.protocol.locks import LockKind, LockState
from coord.protocol.ops import Method, Op
from tests.server.fake_node import FakeNode

LEASE = 0xAB
KEY = b"lock/ab"
OTHER = b"lock/1"


def pair(key: bytes, revision: int) -> list[Any]:
    return [key, revision, revision, 1, LEASE, b""]


class ManualNode(FakeNode):
    """Records requests, and answers them later."""

    def __init__(self) -> None:
        super().__init__()
        self.asked: list[tuple[Sink, int, int, list[Any]]] = []

    def writes(self, sink: Sink, client: int, low: int, ids: Any, body: bytes, decoded: list[Any]) -> None:
        ((request_id, _),) = ids
        ((_, op, _, arguments),) = decoded
        self.asked.append((sink, request_id, op, arguments))

    def request(self, sink: Sink, request_id: int, method: int, timeout_ms: int, arguments: list[Any]) -> None:
        self.asked.append((sink, request_id, method, arguments))

    def answer(self, expected: int, result: Any, revision: int = 5) -> list[Any]:
        """Answer the only open request, and return its arguments."""
        ((sink, request_id, code, arguments),) = self.asked
        assert code == expected
        self.asked.clear()
        wrong = isinstance(result, Exception)
        sink.reply(reply_error(request_id, 0, result) if wrong else reply_value(request_id, revision, result))
        assert not self.asked, "it asks again in the middle of the node's turn"
        sink.flush()
        self.last = sink
        return arguments


class Connection:
    """The part of a connection that a call uses."""

    def __init__(self, node: FakeNode) -> None:
        self.node = node
        self.metrics = Metrics()
        self.encoding = ProtobufEncoding(node)
        self.received: list[Any] = []
        self.call: Any = None
        self.login = ANONYMOUS
        self.activity = Activity()

    def requester_for(self, metadata: Mapping[str, str]) -> Any:
        return self

    def answer(self, stream: int, message: bytes) -> None:
        self.received.append(read("LockResponse", message)[1])
        self.call.end()

    def finish(self, stream: int, status: int, text: str, explanation: str = "") -> None:
        self.received.append((status, text))
        self.call.end()

    def send(self, stream: int, *messages: bytes) -> None:
        self.received += [read("LeaderResponse", message)[1][0] for message in messages]

    def flush(self) -> None:
        return

    def is_slow(self, stream: int) -> bool:
        return False


@pytest.fixture
def node() -> ManualNode:
    return ManualNode()


def begin(node: ManualNode, kind: type, *request: Any) -> SimpleNamespace:
    connection = Connection(node)
    call = connection.call = kind(connection, 1, {})
    call.on_message(write(kind.request_type, request))
    return SimpleNamespace(received=connection.received, end=call.end)


ENTERED = [True, [[1, 5, None], [20, 5, [[pair(KEY, 5)], False, 1]]]]


def waiting(node: ManualNode) -> SimpleNamespace:
    call = begin(node, Lock, b"lock", LEASE)
    node.answer(Op.TXN, ENTERED)
    assert node.answer(Method.LOCK_WAIT, [LockState.QUEUED, 5]) == [KEY, 5, LockKind.ETCD, 1, False, True]
    assert not call.received
    assert not node.asked
    return call


def assert_leaves(node: ManualNode) -> None:
    compares, success, _ = node.answer(Op.TXN, [True, []])
    assert compares == [[2, 0, KEY, 5]], "only what this call wrote"
    is_first = [1, 1, b"lock/", 4, b"lock0"]
    assert success == [[Op.TXN, [[is_first], [], [[Op.DELETE_RANGE, [KEY]]]]]], "S37: only a key that waits"
    assert not node.asked


def test_a_call_cancelled_before_its_key_is_written_leaves_no_key(node: ManualNode) -> None:
    call = begin(node, Lock, b"lock", LEASE)
    call.end()
    node.answer(Op.TXN, ENTERED)
    assert_leaves(node)
    assert not call.received


def test_a_lost_leader_ends_the_wait_at_once_as_unavailable(node: ManualNode) -> None:
    call = waiting(node)
    watcher = node.last
    watcher.reply(reply_error(1, 5, Unavailable("etcdserver: no leader")))
    watcher.flush()
    assert call.received == [(14, "etcdserver: no leader")]
    assert node.forgotten == [watcher]
    assert_leaves(node)


def test_a_waiter_is_answered_without_another_request(node: ManualNode) -> None:
    call = waiting(node)
    node.last.reply(reply_value(1, 6, [LockState.OWNED, 5]))
    node.last.flush()
    assert call.received == [KEY]
    assert not node.asked


def test_a_waiter_that_gives_up_ends_its_wait_and_leaves(node: ManualNode) -> None:
    call = waiting(node)
    call.end()
    assert node.forgotten == [node.last]
    assert_leaves(node)


@pytest.mark.parametrize(
    "change", [[0, [0], 6, [[1, pair(KEY, 6), None]]], [2, [0], 9, ""]], ids=["deleted", "compacted"]
)
def test_after_a_change_an_observer_reads_again(node: ManualNode, change: list[Any]) -> None:
    call = begin(node, Observe, b"lock")
    node.answer(Method.RANGE, [[pair(KEY, 3)], False, 1])
    node.answer(Method.WATCH_CREATE, [0, 6])
    watcher = node.last
    watcher.notify(encode([1, [], 6]))
    watcher.flush()
    assert not node.asked, "a progress notification is no change"
    watcher.notify(encode(change))
    watcher.flush()
    node.answer(Method.RANGE, [[pair(OTHER, 4)], False, 1])
    assert call.received == [KEY, OTHER]


def test_an_error_of_the_node_is_the_answer(node: ManualNode) -> None:
    call = begin(node, Lock, b"lock", LEASE)
    node.answer(Op.TXN, NotFound("etcdserver: requested lease not found"))
    assert call.received == [(2, "etcdserver: requested lease not found")]


def test_an_observer_misses_no_value_and_ends_with_its_caller(node: ManualNode) -> None:
    call = begin(node, Observe, b"lock")
    node.answer(Method.RANGE, [[pair(KEY, 3)], False, 1])
    for revision in (6, 7):
        assert node.answer(Method.WATCH_CREATE, [0, revision])[2] == revision
        watcher = node.last
        watcher.notify(encode([0, [0], revision, [[0, pair(KEY, revision), None]]]))
        watcher.flush()
    assert call.received == [KEY] * 3
    node.answer(Method.WATCH_CREATE, [0, 8])
    call.end()
    assert not node.asked
    assert len(node.forgotten) == 3
