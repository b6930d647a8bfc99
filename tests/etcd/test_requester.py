"""Requests from etcd's clients are subject to the same limits as those from coord's clients."""

from __future__ import annotations

from typing import Any

from coord.errors import ApiError
from coord.etcd.requester import Requester
from coord.limits import REQUESTS_OPEN_PER_CONNECTION
from coord.node.core.ports import Sink
from coord.observe.metrics import Metrics
from coord.protocol.ops import Method, Op
from tests.server.fake_node import FakeNode


class NullLink:
    """Discards what is sent."""

    def flush(self) -> None:
        return

    def is_slow(self) -> bool:
        return False


class CountingNode(FakeNode):
    """Records the number of writes in each frame."""

    def __init__(self) -> None:
        super().__init__()
        self.frames: list[int] = []

    def writes(self, sink: Sink, client: int, low: int, ids: Any, body: bytes, decoded: list[Any]) -> None:
        self.frames.append(len(ids))
        super().writes(sink, client, low, ids, body, decoded)


def test_writes_that_arrive_together_reach_the_node_in_one_batch() -> None:
    node = CountingNode()
    requester = Requester(node, Metrics(), NullLink())
    for key in (b"a", b"b"):
        requester.request(Op.PUT, [key, b""], lambda *_: None)
    assert not node.frames
    requester.send_writes()
    assert node.frames == [2]
    assert not requester.open


def test_one_request_too_many_is_refused_and_the_others_are_not() -> None:
    node = FakeNode()
    node.is_lazy = True
    requester = Requester(node, Metrics(), NullLink())
    received: list[Any] = []

    def answered(revision: int, result: Any, error: ApiError | None) -> None:
        received.append(str(error))

    for _ in range(REQUESTS_OPEN_PER_CONNECTION + 1):
        requester.request(Method.RANGE, [b"a"], answered)
    assert len(node.waiting) == REQUESTS_OPEN_PER_CONNECTION
    assert received == ["etcdserver: too many requests"]
