"""Clients that do not read their large responses hold up others only for a while, and leave nothing behind."""

from __future__ import annotations

from typing import Any

import pytest
import trio
import trio.testing

from coord.etcd.encoding.protobuf import ProtobufEncoding
from coord.etcd.services.large_response import LargeResponse
from coord.limits import LARGE_ANSWER_STALL_S
from coord.node.reads.views import Views
from coord.protocol.ranges import RangeRequest
from tests.mvcc.rig import ALL, Rig
from tests.node.fake_context import shares_of
from tests.server.fake_node import FakeNode

_RESOURCE_EXHAUSTED = 8


class Connection:
    """Only the client of stream 3 reads."""

    needs_size = False
    is_budget_full = False

    def __init__(self) -> None:
        self.node = FakeNode()
        self.encoding = ProtobufEncoding(self.node)
        self.statuses: dict[int, int] = {}

    def start_soon(self, task: Any, name: str) -> None:
        trio.lowlevel.spawn_system_task(task)

    def begin_message(self, stream: int, size_bytes: int) -> None: ...
    def send_part(self, stream: int, part: bytes) -> None: ...
    def flush(self) -> None: ...

    def end_message(self, stream: int) -> None:
        self.statuses[stream] = 0

    def finish(self, stream: int, status: int, text: str, explanation: str = "") -> None:
        self.statuses[stream] = status

    def is_slow(self, stream: int) -> bool:
        return stream != 3

    def is_open(self, stream: int) -> bool:
        return True

    async def wait_for_capacity(self, stream: int) -> bool:
        await trio.sleep(0 if stream == 3 else float("inf"))
        return True


def test_an_unread_response_is_aborted_only_if_another_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.etcd.services.large_response.LARGE_ANSWERS_MAX", 1)
    monkeypatch.setattr("coord.mvcc.reads.ranges.RANGE_SLICE_BYTES", 1)
    rig = Rig()
    rig.put(b"k", b"v")
    views = Views(rig.machine, float, shares_of(float))
    connection: Any = Connection()

    def answer(stream: int) -> LargeResponse:
        return LargeResponse(
            connection, stream, "RangeResponse", views.open(rig.machine.revision, [RangeRequest(*ALL)])
        )

    async def main() -> None:
        answer(1)
        await trio.sleep(5.5 * LARGE_ANSWER_STALL_S)
        assert connection.statuses == {}
        cancelled = answer(2)
        answer(3)
        cancelled.end()
        connection.is_budget_full = True
        await trio.sleep(2 * LARGE_ANSWER_STALL_S)
        assert connection.statuses == {}, "other clients are the cause"
        connection.is_budget_full = False
        await trio.sleep(LARGE_ANSWER_STALL_S)
        assert connection.statuses == {1: _RESOURCE_EXHAUSTED, 3: 0}
        assert not views.open_views

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
