"""Both clients against a real node, for what only a real process can show."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

import coord
from bench.launcher import Server
from coord.errors import Compacted, FailedPrecondition, InvalidArgument, NotFound, OutcomeUnknown
from coord.types import EventType


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    real = Server(tmp_path_factory.mktemp("node"))
    real.start()
    yield real
    real.kill()


@pytest.mark.slow
def test_both_clients_agree_with_the_node(node: Server) -> None:
    async def main() -> None:
        with coord.connect_sync(node.endpoint) as blocking:
            async with coord.connect(node.endpoint) as client:
                await client.put("both/a", b"1")
                assert blocking.get("both/a") == await client.get("both/a", serializable=True)
                blocking.put("both/b", b"2")
                assert await client.range_response("both/", prefix=True) == blocking.range_response(
                    "both/", prefix=True
                )
                with pytest.raises(InvalidArgument, match="duplicate key"):
                    await client.txn(then=[coord.op.put("k", b""), coord.op.put("k", b"")])
                with pytest.raises(InvalidArgument, match="request is too large"):
                    await client.put("large", bytes(1_600_000))
                assert (await client.health(node.endpoint)).is_healthy
                assert blocking.status().raft_term == (await client.status(node.endpoint)).raft_term

    trio.run(main)


@pytest.mark.slow
def test_a_range_larger_than_one_answer_is_paged(node: Server) -> None:
    count = 56
    with coord.connect_sync(node.endpoint, timeout=60) as client:
        for number in range(count):
            client.put(f"bulk/{number}", bytes([65 + number]) * 1_250_000)
        newest = {"sort_target": coord.SortTarget.MOD, "sort_order": coord.SortOrder.DESCEND}
        response = client.range_response("bulk/", prefix=True, **newest)  # type: ignore[arg-type]
        assert [kv.key for kv in response.kvs] == [b"bulk/%d" % number for number in reversed(range(count))]
        assert sum(1 for _ in client.range("bulk/", prefix=True)) == count

        async def main() -> None:
            async with coord.connect(node.endpoint, timeout=60) as trio_client:
                found = await trio_client.range_response("bulk/", prefix=True)
                assert (len(found.kvs), found.count, found.more) == (count, count, False)
                assert [kv async for kv in trio_client.range("bulk/", prefix=True)] == found.kvs

        trio.run(main)
        line = [sys.executable, "-m", "coord", "get", "bulk/", "--prefix", "--endpoints", node.endpoint]
        shown = subprocess.run([*line, "--command-timeout=60s"], capture_output=True, timeout=120, check=True).stdout
        assert shown.count(b"\n") == 2 * count
        client.delete("bulk/", prefix=True)


@pytest.mark.nightly
@pytest.mark.slow
def test_an_idle_watch_outlives_a_compaction_and_a_restart(tmp_path: Path) -> None:
    real = Server(tmp_path)
    real.start()
    try:
        with coord.connect_sync(real.endpoint, timeout=30) as client, client.watch("cfg/", prefix=True) as watch:
            for _ in range(20):
                last = client.put("other", b"v")
            client.compact(last)
            real.kill()
            real.start()
            client.put("cfg/a", b"new")
            assert watch.next(timeout=30).events[0].kv.key == b"cfg/a"
    finally:
        real.kill()


@pytest.mark.slow
def test_members_are_added_and_removed(node: Server) -> None:
    url = "http://127.0.0.1:1"
    other = "http://127.0.0.1:2"

    async def main() -> None:
        with coord.connect_sync(node.endpoint) as blocking:
            async with coord.connect(node.endpoint) as client:
                (own,) = (await client.member_list()).members
                # This learner never starts. A learner that is down blocks nothing.
                learner = (await client.member_add([url], is_learner=True)).member
                assert (learner.peer_urls, learner.is_learner, learner.incarnation) == ((url,), True, 0)
                assert {member.id for member in blocking.member_list().members} == {own.id, learner.id}
                with pytest.raises(FailedPrecondition, match="in sync with leader"):
                    await client.member_promote(learner.id)
                with pytest.raises(FailedPrecondition, match="bad leader transferee"):
                    blocking.move_leader(learner.id)
                assert (await client.move_leader(own.id)).leader_id == own.id
                updated = blocking.member_update(learner.id, [other]).members
                assert (other,) in [member.peer_urls for member in updated]
                second = blocking.member_add(url).member
                assert second.becomes_voter
                assert (await client.member_remove(learner.id, second.id)).members == [own]
                for gone in (learner.id, second.id):
                    with pytest.raises(NotFound):
                        await client.member_remove(gone)
                with pytest.raises(FailedPrecondition, match="not enough started"):
                    await client.member_remove(own.id)
                await client.put("after", b"all")

    trio.run(main)


def test_a_large_range_and_a_large_transaction_arrive_whole(node: Server) -> None:
    async def main() -> None:
        async with coord.connect(node.endpoint) as client, client.watch("large/", prefix=True) as watch:
            puts = [coord.op.put(f"large/{number:03}", bytes(10_000)) for number in range(100)]
            await client.txn(then=puts)
            async for batch in watch:
                assert len(batch.events) == 100
                break
            keys = [pair.key async for pair in client.range("large/", prefix=True, page=7)]
            assert len(keys) == 100
            assert len((await client.range_response("large/", prefix=True)).kvs) == 100
            await client.delete("large/", prefix=True)
            async for batch in watch:
                assert {event.type for event in batch.events} == {EventType.DELETE}
                break

    trio.run(main)


def test_compacted_names_the_lowest_revision_left(node: Server) -> None:
    async def main() -> None:
        async with coord.connect(node.endpoint) as client:
            revision = await client.put("c", b"1")
            await client.put("c", b"2")
            await client.compact(revision + 1, physical=True)
            with pytest.raises(Compacted):
                await client.get("c", revision=revision)
            async with client.watch("c", since=revision) as watch:
                with pytest.raises(Compacted) as caught:
                    await watch.__anext__()
            assert caught.value.compact_revision == revision + 1

    trio.run(main)


@pytest.mark.slow
@pytest.mark.nightly
def test_calls_and_watches_go_on_after_the_node_was_killed(tmp_path: Path) -> None:
    node = Server(tmp_path)
    node.start()
    acknowledged: list[bytes] = []
    seen: list[bytes] = []

    async def write(client: coord.Client) -> None:
        for number in range(400):
            key = b"k%03d" % number
            try:
                await client.put(key, b"v", timeout=20)
            except OutcomeUnknown:
                continue
            acknowledged.append(key)
            await trio.sleep(0.002)

    async def watch(client: coord.Client, task_status: trio.TaskStatus[None]) -> None:
        async with client.watch("k", prefix=True) as batches:
            task_status.started()
            async for batch in batches:
                seen.extend(event.kv.key for event in batch.events)
                if seen[-1] == b"k399":
                    return

    async def main() -> None:
        with trio.fail_after(60):
            async with coord.connect(node.endpoint) as client, trio.open_nursery() as nursery:
                await nursery.start(watch, client)
                nursery.start_soon(write, client)
                await trio.sleep(0.3)
                node.kill()
                await trio.to_thread.run_sync(node.start)

    try:
        trio.run(main)
    finally:
        node.kill()
    assert set(acknowledged) <= set(seen)
    assert len(seen) == len(set(seen))
    assert seen == sorted(seen)
