"""Unsynced watchers catch up without delaying anyone else, however many they are and however much they missed."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from coord.errors import ApiError, DamageError
from coord.mvcc.index.key_index import KeyIndex
from coord.mvcc.index.watch_index import WatchIndex
from coord.mvcc.machine import StateMachine
from coord.mvcc.revisions import history
from coord.node.node import Node
from coord.node.watches import unsynced
from coord.protocol.ops import Method, Op
from coord.testing.sim.node import SimClient, SimHost
from tests.node.conftest import play


class SlowClient(SimClient):
    """A client that counts as slow while it has more than `capacity_bytes` of unread notifications."""

    capacity_bytes = 50_000
    buffered_bytes = 0
    most_bytes = 0

    def notify(self, notification: bytes) -> None:
        super().notify(notification)
        self.buffered_bytes += len(notification)
        self.most_bytes = max(self.most_bytes, self.buffered_bytes)

    def is_slow(self) -> bool:
        return self.buffered_bytes > self.capacity_bytes


async def watch(client: SimClient, key: bytes, range_end: bytes = b"", start: int = 0) -> int:
    watch_id, _ = await client.request(Method.WATCH_CREATE, [key, range_end, start])
    return int(watch_id)


def revisions(client: SimClient, watch_id: int) -> list[int]:
    return [note[2] for note in client.notifications if note[0] == 0 and watch_id in note[1]]


@pytest.mark.slow
def test_catching_up_pauses_while_the_client_is_slow() -> None:
    """A thousand large revisions at once would exceed the hard limit of the link, again after each reconnect."""

    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        reader = SlowClient(node)
        for _ in range(100):
            await writer.put(b"k", bytes(10_000))
        one = await watch(reader, b"k", b"", 2)
        two = await watch(reader, b"k", b"l", 50)
        for _ in range(100):
            await trio.sleep(0.2)
            reader.buffered_bytes = 0
        assert reader.most_bytes < 80_000
        assert revisions(reader, one) == list(range(2, 102))
        assert revisions(reader, two) == list(range(50, 102))
        assert node.watches.unsynced_count == 0

    play(scenario)


def test_more_unsynced_watchers_than_one_scan_takes_all_get_everything(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.node.watches.unsynced.WATCH_CATCH_UP_WATCHES", 7)
    monkeypatch.setattr("coord.node.watches.unsynced.WATCH_CATCH_UP_REVISIONS", 10)

    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        clients = [SimClient(node) for _ in range(3)]
        for number in range(60):
            await writer.put(b"k%d" % (number % 3), b"v")
        slow = SimClient(node)
        slow.slow = True
        await watch(slow, b"k", b"l", 2)
        found = []
        for number in range(60):
            client = clients[number % 3]
            start = 2 + number % 50
            found.append((client, await watch(client, b"k%d" % (number % 3), b"", start), start, number % 3))
        await writer.put(b"k0", b"v")
        await trio.sleep(1)
        for client, watch_id, start, key in found:
            wanted = [revision for revision in range(2, 62) if (revision - 2) % 3 == key and revision >= start]
            assert revisions(client, watch_id) == wanted + [62] * (key == 0)
        assert node.watches.unsynced_count == 1

    play(scenario)


@pytest.mark.slow
def test_a_connection_with_many_watches_leaves_in_slices() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        stays = SimClient(node)
        goes = SimClient(node)
        late = SimClient(node)
        one = await watch(stays, b"k")
        for number in range(2000):
            await watch(goes, b"k%d" % number)
        await stays.put(b"k", b"v")
        late.slow = True
        for _ in range(3):
            await watch(late, b"k", b"", 2)
        now = node.watches.clock()

        def clock() -> float:
            nonlocal now
            now += 0.003
            return now

        node.watches.clock = clock
        passes = node.loop.passes
        goes.slow = True
        node.service.forget(goes)
        node.service.forget(late)
        assert node.watches.watch_count == 1
        assert node.watches.unsynced_count == 0
        await stays.put(b"k1999", b"v")
        await stays.put(b"k", b"v")
        assert node.loop.passes - passes > 5
        await trio.sleep(1)
        assert revisions(stays, one) == [2, 4]
        assert goes.notifications == []
        assert node.watches.unsynced_count == 0
        assert list(node.watches.synced._index.match(b"k7")) == []

    play(scenario)


def test_a_progress_request_behind_an_unsynced_watcher_times_out() -> None:
    """S30: there must always be an answer. Without one, the request would stay open forever."""

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        await client.put(b"k", b"v")
        client.slow = True
        await watch(client, b"k", b"", 2)
        with pytest.raises(ApiError, match="timed out"):
            await client.request(Method.WATCH_PROGRESS, [], timeout_ms=2000)
        client.slow = False
        assert await client.request(Method.WATCH_PROGRESS, []) == 2

    play(scenario)


def test_a_progress_request_is_answered_when_the_node_stops() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        answers: list[Any] = []
        await client.put(b"k", b"v")
        client.slow = True
        await watch(client, b"k", b"", 2)
        client.answered = answers.append
        node.service.request(client, 77, Method.WATCH_PROGRESS, 0, [])
        await node.stop()
        assert [answer[0] for answer in answers] == [77]

    play(scenario)


def test_compaction_cancels_only_the_unsynced_watcher_that_it_overtakes() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        for _ in range(10):
            await client.put(b"k", b"v")
        client.slow = True
        old = await watch(client, b"k", b"", 3)
        new = await watch(client, b"k", b"", 9)
        await client.write(Op.COMPACT, [8])
        client.slow = False
        await trio.sleep(1)
        assert [2, [old], 8, ""] in client.notifications
        assert revisions(client, new) == [9, 10, 11]

    play(scenario)


async def put_at_once(client: SimClient, keys: list[bytes], value: bytes = b"") -> None:
    await client.write(Op.TXN, [[], [[int(Op.PUT), [key, value]] for key in keys], []])


def calls_of(monkeypatch: pytest.MonkeyPatch, owner: Any, name: str) -> list[Any]:
    calls = []
    honest = getattr(owner, name)

    def counted(*arguments: Any, **options: Any) -> Any:
        calls.append(arguments)
        return honest(*arguments, **options)

    monkeypatch.setattr(owner, name, counted)
    return calls


def test_catching_up_reads_only_what_is_sent_and_matches_a_revision_once(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        for _ in range(20):
            await put_at_once(writer, [b"k%d" % number for number in range(10)], bytes(2_000))
        read = calls_of(monkeypatch, history, "head_at")
        matched = calls_of(monkeypatch, WatchIndex, "match")
        searched = calls_of(monkeypatch, KeyIndex, "position_at")
        reader = SlowClient(node)
        one = await watch(reader, b"k", b"l", 2)
        await trio.sleep(1)
        # The fourth revision is the one that finds the client slow.
        assert revisions(reader, one) == [2, 3, 4]
        assert (len(read), len(matched), len(searched)) == (40, 4, 0)

    play(scenario)


def test_a_watch_that_begins_or_ends_within_a_revision_gets_only_its_keys() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        keys = [b"c", b"b", b"d"]
        await put_at_once(SimClient(node), keys)
        for key, range_end, wanted in (
            (b"b", b"", [b"b"]),
            (b"c", b"", [b"c"]),
            (b"d", b"\0", [b"d"]),
            (b"a", b"d", [b"c", b"b"]),
            (b"b", b"e", keys),
            (b"a", b"b", []),
        ):
            reader = SimClient(node)
            await watch(reader, key, range_end, 2)
            await trio.sleep(1)
            assert [event[1][0] for note in reader.notifications if note[0] == 0 for event in note[3]] == wanted

    play(scenario)


def test_a_scan_serves_all_connections_and_pauses_after_its_share_of_work(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.node.watches.unsynced.WATCH_REVISION_RECORDS_MAX", 4)

    async def scenario(host: SimHost, node: Node) -> None:
        writer = SimClient(node)
        for _ in range(20):
            await writer.put(b"unwatched", bytes(1_100))
        await writer.put(b"k", b"")
        readers = [SimClient(node), SimClient(node)]
        for reader in readers:
            reader.slow = True
        ids = [await watch(reader, b"k", b"", 2) for reader in readers]
        scans = calls_of(monkeypatch, StateMachine, "history")
        for reader in readers:
            reader.slow = False
        await trio.sleep(1)
        # A turn may do 16 units of work. The two watches count as two, and so does a record of 1 KiB.
        assert [first for _, first, _ in scans] == [2, 9, 16]
        assert list(map(revisions, readers, ids)) == [[22], [22]]

    play(scenario)


def test_a_revision_with_too_many_matches_is_sent_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("unsynced", "delivery"):
        monkeypatch.setattr(f"coord.node.watches.{module}.WATCH_MATCHES_MAX", 6)

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        for count in (3, 5):
            await put_at_once(client, [b"k%d" % number for number in range(count)])
        client.slow = True
        ids = [await watch(client, b"k", b"l", 2) for _ in range(2)]
        matched = calls_of(monkeypatch, unsynced, "receivers_of")
        sliced = calls_of(monkeypatch, unsynced, "find_spans")
        client.slow = False
        await trio.sleep(1)
        # Three keys for two watches are just within the limit, so only the first of them is matched.
        assert [len(changes) for changes, _ in matched] == [1, 5]
        assert [revision for _, revision, _ in sliced] == [3]
        assert [revisions(client, one) for one in ids] == [[2, 3], [2, 3]]

    play(scenario)


def test_finding_a_large_revision_counts_as_work(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise one turn could read the start of a different large revision for each watch."""
    monkeypatch.setattr("coord.node.watches.unsynced.WATCH_REVISION_RECORDS_MAX", 20)

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        for _ in range(6):
            await put_at_once(client, [b"k%d" % number for number in range(21)])
        client.slow = True
        ids = [await watch(client, b"k0", b"", start) for start in range(2, 8)]
        scans = calls_of(monkeypatch, StateMachine, "history")
        client.slow = False
        assert node.watches.unsynced.feed(node.revision)
        assert [first for _, first, _ in scans] == [2, 3, 4, 5]
        await trio.sleep(1)
        assert [revisions(client, one) for one in ids] == [list(range(start, 8)) for start in range(2, 8)]

    play(scenario)


@pytest.mark.parametrize(("count", "lost", "key"), [(3, 1, b"k1"), (100, 90, b"k90"), (100, 90, b"")])
def test_a_watch_does_not_skip_a_record_that_the_store_has_lost(
    count: int, lost: int, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cases are a scan, the search of a large revision, and its fragments."""
    monkeypatch.setattr("coord.node.watches.unsynced.WATCH_REVISION_RECORDS_MAX", 20)
    monkeypatch.setattr("coord.node.watches.revision_scan._STEP", 10)

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        await put_at_once(client, [b"k%d" % number for number in range(count)])
        node.machine.backend.remove([(2, lost)])
        await watch(client, key or b"k", b"" if key else b"l", 2)
        await trio.sleep(1)

    error = pytest.RaisesExc(DamageError, match=rf"missing record 2\.{lost},.*this member's data is corrupt")
    with pytest.RaisesGroup(error, flatten_subgroups=True, allow_unwrapped=True):
        play(scenario)
