"""`Maintenance.Snapshot`: a file of etcd, sent as fast as its reader takes it."""

from __future__ import annotations

import json
import urllib.request
from base64 import b64decode
from pathlib import Path
from typing import Any

import grpc
import pytest
import trio
import trio.testing

from coord.errors import PermissionDenied, no_leader
from coord.etcd.encoding.protobuf import read, write
from coord.etcd.services.maintenance import Snapshot
from coord.limits import BACKUP_FRAGMENT_BYTES, BACKUP_IDLE_S, BACKUPS_MAX, KIB
from coord.protocol.ops import Method
from tests.etcd.conftest import Ask
from tests.etcd.files.files import contents, opened, written
from tests.integration.cluster import NodeProcess

from .test_multi_step import Connection, ManualNode

BLOB_BYTES = 32 * KIB
PATH = "/etcdserverpb.Maintenance/Snapshot"


def save(channel: grpc.Channel) -> Any:
    return channel.unary_stream(PATH)(write("SnapshotRequest", []), timeout=60)


@pytest.mark.slow
def test_a_snapshot_is_complete_and_reports_its_remaining_bytes(
    channel: grpc.Channel, ask: Ask, tmp_path: Path
) -> None:
    large = bytes(range(256)) * 2000
    ask("KV/Put", b"small", b"1")
    ask("KV/Put", b"large", large)
    messages = [read("SnapshotResponse", message) for message in save(channel)]
    left = [remaining for _, remaining, _, _ in messages]
    blobs = [blob for _, _, blob, _ in messages]
    assert left == [sum(map(len, blobs[number + 1 : -1])) for number in range(len(blobs))]
    assert max(map(len, blobs)) == BLOB_BYTES, "as from etcd"
    assert len(blobs[-1]) == 32
    bolt = opened(written(tmp_path / "file", b"".join(blobs)))
    bolt.check()
    rows = [read("KeyValue", row) for _, row in contents(bolt)[b"key"]]
    assert [(key, value) for key, _, _, _, value, _ in rows][-2:] == [(b"small", b"1"), (b"large", large)]


@pytest.mark.slow
def test_the_json_gateway_sends_the_same_snapshot(node: NodeProcess, ask: Ask, tmp_path: Path) -> None:
    ask("KV/Put", b"small", b"1")
    request = urllib.request.Request(f"http://{node.endpoint}/v3/maintenance/snapshot", data=b"{}")
    with urllib.request.urlopen(request, timeout=60) as answer:
        results = [json.loads(line)["result"] for line in answer]
    bolt = opened(written(tmp_path / "file", b"".join(b64decode(result["blob"]) for result in results)))
    bolt.check()
    assert contents(bolt)[b"key"]


def test_a_cancelled_snapshot_frees_its_slot(channel: grpc.Channel) -> None:
    for _ in range(2 * BACKUPS_MAX):
        answers = save(channel)
        next(answers)
        answers.cancel()
    assert len(list(save(channel))) > 1


class SlowReader(Connection):
    """Has sent all that it may until the test says that the client has read."""

    is_full = True

    def is_slow(self, stream: int) -> bool:
        return self.is_full

    def start_soon(self, task: Any, name: str) -> None:
        trio.lowlevel.spawn_system_task(task)

    async def wait_for_capacity(self, stream: int) -> None:
        while self.is_slow(stream):  # noqa: ASYNC110  # the test only sets a flag
            await trio.sleep(1)

    def send(self, stream: int, *messages: bytes) -> None:
        self.received += messages


def test_without_a_leader_a_snapshot_has_the_local_state() -> None:
    """As in etcd: whoever has lost the majority needs a backup the most."""
    node = ManualNode()
    connection = Connection(node)
    connection.call = Snapshot(connection, 1, {})  # type: ignore[arg-type]
    connection.call.on_message(b"")
    assert node.answer(Method.SNAPSHOT, no_leader()) == [0, 0, False, True]
    assert node.answer(Method.SNAPSHOT, PermissionDenied("permission denied")) == [0, 0, True, True]
    assert connection.received == [(7, "permission denied")]


def test_a_slow_reader_gets_one_chunk_at_a_time() -> None:
    trio.run(read_slowly, clock=trio.testing.MockClock(autojump_threshold=0))


async def read_slowly() -> None:
    node = ManualNode()
    connection = SlowReader(node)
    connection.call = Snapshot(connection, 1, {})  # type: ignore[arg-type]
    connection.call.on_message(b"")
    size = BACKUP_FRAGMENT_BYTES + 32
    kept = 0
    assert node.answer(Method.SNAPSHOT, [7, 0, b""]) == [0, 0, False, True]
    await trio.sleep(1)
    node.answer(Method.SNAPSHOT, [7, 0, b""])
    await trio.sleep(1)
    node.answer(Method.SNAPSHOT, [7, size, bytes(BACKUP_FRAGMENT_BYTES)])
    assert node.answer(Method.SNAPSHOT, [7, size, bytes(BACKUP_FRAGMENT_BYTES)]) == [7, 0]
    for _ in range(2 * int(BACKUP_IDLE_S)):
        await trio.sleep(1)
        if node.asked:
            assert node.answer(Method.SNAPSHOT, [7, size, b"again"]) == [7], "the node must not forget it"
            kept += 1
    assert 4 <= kept <= 8
    assert len(connection.received) == BACKUP_FRAGMENT_BYTES // BLOB_BYTES
    connection.is_full = False
    await trio.sleep(2)
    if len(node.asked[0][3]) == 1:
        node.answer(Method.SNAPSHOT, [7, size, b"again"])
    assert node.answer(Method.SNAPSHOT, [7, size, bytes(32)]) == [7, BACKUP_FRAGMENT_BYTES]
    assert connection.received[-1] == (0, "")
    assert node.answer(Method.SNAPSHOT, [7, size, b""]) == [7, size], "the node can forget it"
