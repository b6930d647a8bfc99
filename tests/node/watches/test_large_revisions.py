"""A watch whose client keeps reading gets a revision of any size, in bounded steps and bounded memory."""

from __future__ import annotations

import gc
import random
from itertools import pairwise
from typing import Any

import pytest
import trio

from coord.limits import WATCH_HOLD_IDLE_S, WATCH_HOLD_S_MAX
from coord.node.node import Node
from coord.node.watches.fragments import Fragment
from coord.node.watches.progress import ProgressRequest
from coord.protocol.ops import Method, Op
from coord.testing.sim.node import SimClient, SimHost
from tests.node.conftest import play
from tests.node.watches.test_unsynced import SlowClient

KEYS = [b"k%03d" % number for number in range(300)]


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {
        "delivery.WATCH_REVISION_RECORDS_MAX": 20,
        "unsynced.WATCH_REVISION_RECORDS_MAX": 20,
        "delivery.WATCH_MATCHES_MAX": 30,
        "delivery.WATCH_FRAGMENT_BYTES": 5_000,
        "fragments.WATCH_SLICE_RECORDS": 8,
        "fragments.WATCH_FRAGMENT_CACHE_BYTES": 12_000,
        "large_revisions.WATCH_SLICE_RECORDS": 8,
        "unsynced.WATCH_SLICE_RECORDS": 8,
        "revision_scan._STEP": 16,
        "revision_scan._HITS_MAX": 4,
        "watch_broadcaster.WATCH_TURN_WORK": 10,
        "watch_broadcaster.WATCH_INBOX_REVISIONS_MAX": 4,
        "watch_broadcaster._UNSYNCED_PER_STEP": 2,
    }.items():
        monkeypatch.setattr(f"coord.node.watches.{name}", value)


async def watch(client: SimClient, key: bytes, end: bytes = b"", start: int = 0, *, fragment: bool = True) -> int:
    watch_id, _ = await client.request(Method.WATCH_CREATE, [key, end, start, 0, False, False, True, False, fragment])
    return int(watch_id)


async def fill(client: SimClient, keys: list[bytes], size: int = 1000) -> None:
    puts = [[0, Op.PUT, None, [key, key * (size // len(key))]] for key in keys]
    count = 20_000 // (size + 50) + 1
    for first in range(0, len(puts), count):
        await client.write_many(puts[first : first + count])


def received(client: SimClient, watch_id: int) -> list[tuple[int, int, bytes, bytes | None]]:
    """Return `(revision, type, key, previous value)` of the events of whole revisions."""
    whole = []
    parts = []
    for kind, ids, revision, *rest in client.notifications:
        if kind == 0 and watch_id in ids:
            assert rest[0], "a notification without events"
            parts += [(revision, event, pair[0], before and before[5]) for event, pair, before in rest[0]]
            if rest[1:] != [True]:
                assert {part[0] for part in parts} == {revision}
                whole = whole + parts
                parts = []
    return whole


def deleted(revision: int, keys: list[bytes], size: int = 1000) -> list[tuple[int, int, bytes, bytes]]:
    return [(revision, 1, key, key * (size // len(key))) for key in keys]


async def read_for(client: SlowClient, seconds: float) -> None:
    for _ in range(int(seconds * 10)):
        await trio.sleep(0.1)
        client.buffered_bytes = 0


@pytest.mark.slow
@pytest.mark.parametrize("is_past", [False, True], ids=["synced", "from history"])
@pytest.mark.parametrize(("count", "size"), [(300, 1000), (15, 20_000)], ids=["many keys", "large values"])
def test_a_large_delete_comes_as_fast_as_the_client_reads(is_past: bool, count: int, size: int) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        reader = SlowClient(node)
        await fill(writer, KEYS[:count], size)
        revision = node.revision + 1
        if is_past:
            await writer.write(Op.DELETE_RANGE, [b"k", b"l"])
        ids = [await watch(reader, b"k", end, revision) for end in (b"l", b"l", b"k010")]
        if not is_past:
            await writer.write(Op.DELETE_RANGE, [b"k", b"l"])
        await writer.put(b"k", b"later")
        await read_for(reader, 3)
        later = [(revision + 1, 0, b"k", None)]
        assert [received(reader, one) for one in ids] == [
            deleted(revision, keys, size) + later for keys in (KEYS[:count], KEYS[:count], KEYS[:10])
        ]
        assert reader.most_bytes < reader.capacity_bytes + 25_000
        assert node.watches.unsynced_count == 0

    play(scenario)


def test_no_turn_does_more_than_a_part_of_the_work() -> None:
    sent_in_pass: dict[int, int] = {}

    class Counting(SimClient):
        def flush(self) -> None:
            sent_in_pass[self.node.loop.passes] = self.node.watches.events_sent

    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        clients = [Counting(node) for _ in range(40)]
        await fill(writer, KEYS, 10)
        for client in clients:
            await watch(client, b"k", b"l")
        await writer.write(Op.DELETE_RANGE, [b"k", b"k010"])
        await writer.write(Op.DELETE_RANGE, [b"k", b"l"])
        await writer.put(b"k", b"v")
        await trio.sleep(1)
        counts = [0, *sent_in_pass.values()]
        assert counts[-1] == 301 * len(clients)
        assert max(after - before for before, after in pairwise(counts)) < 150

    play(scenario)


def test_a_client_that_does_not_read_holds_up_no_other() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        stuck = SlowClient(node)
        other = SimClient(node)
        await fill(writer, KEYS)
        await watch(stuck, b"k", b"l")
        same = await watch(other, b"k", b"l")
        apart = await watch(other, b"x")
        await writer.write(Op.DELETE_RANGE, [b"k", b"l"])
        await writer.put(b"x", b"v")
        await trio.sleep(1)
        assert (len(received(other, same)), len(received(other, apart))) == (300, 1)
        node.service.forget(stuck)
        assert node.watches.unsynced_count == 0
        assert not node.watches.unsynced.transfers._queues

    play(scenario)


@pytest.mark.nightly
@pytest.mark.slow
def test_transfers_that_wait_keep_no_events() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        clients = [SlowClient(node) for _ in range(20)]
        await fill(writer, KEYS)
        ids = [await watch(client, KEYS[number], b"l") for number, client in enumerate(clients)]
        await writer.write(Op.DELETE_RANGE, [b"k", b"l"])
        await trio.sleep(1)
        fragments = [one for one in gc.get_objects() if isinstance(one, Fragment)]
        assert len(fragments) >= len(clients)
        assert sum(len(fragment.events()) for fragment in fragments if fragment.encoded) <= 12_000
        await read_for(clients[0], 2)
        assert received(clients[0], ids[0]) == deleted(node.revision, KEYS)

    gc.collect()
    play(scenario)


def test_without_fragments_a_revision_is_one_notification_or_the_watch_is_cancelled(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("coord.node.watches.large_revisions.REPLY_BYTES_MAX", 200_000)

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        await fill(client, KEYS)
        half, whole = [await watch(client, b"k", end, fragment=False) for end in (b"k150", b"l")]
        await client.write(Op.DELETE_RANGE, [b"k", b"l"])
        await trio.sleep(1)
        assert [len(note[3]) for note in client.notifications if half in note[1]] == [150]
        ((kind, _, compacted, reason),) = [note for note in client.notifications if whole in note[1]]
        assert (kind, compacted) == (2, 0)
        assert "create the watch with the option `fragment`" in reason

    play(scenario)


def test_whole_revisions_for_many_clients_keep_to_the_budget_of_all() -> None:
    clients: list[SlowClient] = []

    class Sharing(SlowClient):
        def is_slow(self) -> bool:
            return sum(client.buffered_bytes for client in clients) > self.capacity_bytes

    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        clients.extend(Sharing(node) for _ in range(5))
        await fill(writer, KEYS[:100])
        ids = [await watch(client, b"k", b"l", fragment=False) for client in clients]
        await writer.write(Op.DELETE_RANGE, [b"k", b"l"])
        for _ in clients:
            await trio.sleep(0.5)
            [served] = [client for client in clients if client.buffered_bytes]
            served.buffered_bytes = 0
        assert list(map(received, clients, ids)) == [deleted(node.revision, KEYS[:100])] * 5

    play(scenario)


def test_a_compaction_waits_for_a_client_that_reads() -> None:
    """Whoever has deleted much compacts next."""

    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        reader = SlowClient(node)
        await fill(writer, KEYS)
        one = await watch(reader, b"k", b"l")
        apart = await watch(reader, b"x")
        await writer.write(Op.DELETE_RANGE, [b"k", b"l"])
        revision = node.revision
        await writer.write(Op.COMPACT, [revision])
        await writer.put(b"x", b"v")
        await read_for(reader, 3)
        assert received(reader, one) == deleted(revision, KEYS)
        assert len(received(reader, apart)) == 1
        assert node.compactor.removed == len(KEYS)

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("reads_every_s", [WATCH_HOLD_IDLE_S * 2, WATCH_HOLD_IDLE_S * 0.8], ids=["stuck", "crawling"])
def test_a_compaction_waits_for_a_bounded_time_and_then_cancels_the_watch(reads_every_s: float) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        reader = SlowClient(node)
        reader.capacity_bytes = 1
        await fill(writer, KEYS)
        one = await watch(reader, b"k", b"l")
        await writer.write(Op.DELETE_RANGE, [b"k", b"l"])
        await writer.write(Op.COMPACT, [node.revision])
        began = trio.current_time()
        while not node.compactor.removed:
            reader.buffered_bytes = 0
            await trio.sleep(reads_every_s)
        limit_s = WATCH_HOLD_IDLE_S if reads_every_s > WATCH_HOLD_IDLE_S else WATCH_HOLD_S_MAX
        assert limit_s <= trio.current_time() - began < limit_s + 2 * reads_every_s
        assert reader.notifications[-1] == [2, [one], node.revision, ""]
        assert received(reader, one) == []

    play(scenario)


def test_the_applier_waits_for_watches_that_do_not_keep_up() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        clients = [SimClient(node) for _ in range(100)]
        ids = [await watch(client, b"k") for client in clients]
        # Virtual time passes only when the watches have caught up, so the writes must take none.
        node.log_writer.worker.delay_s_max = 0
        writer = SimClient(node)
        most = 0
        for _ in range(40):
            await writer.put(b"k", b"v")
            most = max(most, len(node.watches.inbox))
        await trio.sleep(1)
        assert 1 < most <= 6
        assert {len(received(client, one)) for client, one in zip(clients, ids, strict=True)} == {40}

    play(scenario)


@pytest.mark.slow
@pytest.mark.nightly_but(3)
@pytest.mark.parametrize("seed", range(8))
def test_random_watches_get_exactly_the_applied_events(seed: int) -> None:
    """Watches begin and end, and snapshots replace the state, at any step of a large revision."""
    randomness = random.Random(seed)

    async def change(writer: SimClient) -> None:
        for _ in range(25):
            await fill(
                writer, randomness.sample(KEYS[:80], randomness.choice([1, 5, 60])), randomness.choice([8, 8, 2000])
            )
            await writer.write(Op.DELETE_RANGE, sorted(randomness.sample(KEYS[:80], 2)))

    async def scenario(host: SimHost, node: Node) -> None:
        clients = [SimClient(node) for _ in range(4)]
        watches: list[tuple[SimClient, int, bytes, bytes, int]] = []
        async with trio.open_nursery() as nursery:
            nursery.start_soon(change, SimClient(node))
            while nursery.child_tasks:
                client = randomness.choice(clients)
                client.slow = randomness.random() < 0.2
                await act(node, client, watches)
        for client in clients:
            client.slow = False
        await trio.sleep(1)
        happened = [
            (revision, kind, key)
            for revision, changes in node.machine.history(1, node.revision)
            for key, kind, *_ in changes
        ]
        for client, watch_id, key, end, start in watches:
            wanted = [one for one in happened if one[0] >= start and key <= one[2] < (end or key + b"\0")]
            assert [event[:3] for event in received(client, watch_id)] == wanted
        assert node.watches.unsynced_count == 0

    async def act(node: Node, client: SimClient, watches: list[Any]) -> None:
        draw = randomness.random()
        if draw < 0.1 and len(watches) < 20:
            key, end = randomness.choice(
                [(b"k", b"l"), (b"k", b"l"), (KEYS[20], KEYS[50]), (randomness.choice(KEYS[:80]), b"")]
            )
            arguments = [
                key,
                end,
                randomness.choice([0, max(node.revision - randomness.randrange(70), 1)]),
                0,
                False,
                False,
            ]
            watch_id, start = await client.request(Method.WATCH_CREATE, [*arguments, draw < 0.05, False, True])
            watches.append((client, watch_id, key, end, start))
        elif draw < 0.11 and watches:
            client, watch_id, *_ = watches.pop(randomness.randrange(len(watches)))
            await client.request(Method.WATCH_CANCEL, [watch_id])
        elif draw < 0.12:
            node.watches.pause()
            node.watches.after_install(node.revision)
        await trio.sleep(randomness.choice([0, 0, 0, 0, 0.0005]))

    play(scenario)


def test_an_older_progress_request_is_not_answered_within_a_revision() -> None:
    """etcd's clients would get the answer after the revision, and go back to the one before."""

    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        reader = SlowClient(node)
        await fill(writer, KEYS)
        before = node.revision
        answers = list[int | None]()
        await watch(reader, b"k", b"l")
        await writer.write(Op.DELETE_RANGE, [b"k", b"l"])
        await trio.sleep(0.1)
        assert node.watches.unsynced.transfers.is_sending(reader)
        node.watches.progress.requests.append(ProgressRequest(reader, before, float("inf"), answers.append))
        await read_for(reader, 10)
        assert answers == [before + 1]

    play(scenario)
