"""A node on real LMDB, in virtual time, gets space back by itself and by `Defragment` (S46)."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
import trio

from coord.disk import RealDisk
from coord.limits import MIB, REPACK_RETRY_S
from coord.node.node import Node
from coord.protocol.ops import Op
from coord.store.store import open_store
from coord.testing.sim.backend import SimBackend
from coord.testing.sim.node import SimClient, SimHost
from tests.etcd.in_memory import GrpcClient
from tests.etcd.test_calls import ask, status
from tests.node.conftest import play


@pytest.fixture(autouse=True)
def on_lmdb(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr("coord.store.lmdb.packing.REPACK_STEP_PAIRS", 50)
    with closing(open_store(RealDisk(), tmp_path, map_bytes=256 * MIB, reserve_bytes=0)) as store:
        monkeypatch.setattr(SimBackend, "open", lambda medium, marker: store)
        yield


async def fill(node: Node, prefixes: bytes, value_bytes: int = 300) -> int:
    """Write keys whose first letters alternate. Return the space in use."""
    for number in range(32):
        keys = [b"%c%d.%d" % (prefixes[part % len(prefixes)], number, part) for part in range(30)]
        await SimClient(node).write(Op.TXN, [[], [[int(Op.PUT), [key, bytes(value_bytes)]] for key in keys], []])
    await trio.sleep(2)
    return node.quota.in_use_bytes


async def remove_a(node: Node) -> None:
    await ask(GrpcClient(node), "KV/DeleteRange", b"a", b"b")
    await SimClient(node).write(Op.COMPACT, [node.revision])


def test_space_comes_back_beside_writes() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        before = await fill(node, b"aab")
        await remove_a(node)
        for number in range(60):
            await SimClient(node).put(b"c%d" % number, b"")
            await trio.sleep(0.05)
        assert node.quota.in_use_bytes < before * 0.6
        assert len((await ask(GrpcClient(node), "KV/Range", b"a", b"z"))[1]) == 320 + 60

    play(scenario)


def test_a_fifth_of_a_full_store_is_enough_to_end_the_alarm() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        node.quota.quota_bytes = await fill(node, b"abbbb")
        await trio.sleep(2)
        assert node.quota.is_raised()
        await remove_a(node)
        await trio.sleep(3)
        assert not node.quota.is_raised()

    play(scenario)


def test_defragment_shrinks_a_file_whose_pages_are_free(tmp_path: Path) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        before = await fill(node, b"a", 900)
        await remove_a(node)
        await ask(GrpcClient(node), "Maintenance/Defragment")
        assert (tmp_path / "data.mdb").stat().st_size <= node.service.status()["dbSize"] < before / 5

    play(scenario)


def test_a_lack_of_disk_space_is_named_and_outlasted(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        before = await fill(node, b"aab")
        monkeypatch.setattr(RealDisk, "free_bytes", lambda disk, path: 3 * MIB)
        await remove_a(node)
        code, text = await status(GrpcClient(node), "Maintenance/Defragment")
        assert code == "8"
        assert "free 6 MiB more" in text
        assert any("store.repack.failed" in str(record) for record in host.log.records)
        monkeypatch.setattr(RealDisk, "free_bytes", lambda disk, path: 9 * MIB)
        await trio.sleep(2 * REPACK_RETRY_S)
        assert node.quota.in_use_bytes < before * 0.6

    play(scenario)
