"""A list has the pairs of its revision, whatever is written meanwhile and whatever its member has cached (S7, S15)."""

from __future__ import annotations

import random
import tracemalloc
from collections.abc import Iterator
from typing import Any

import pytest

from coord.errors import Compacted
from coord.etcd.encoding.chunked import ChunkedEncoder, values_of_view
from coord.etcd.encoding.protobuf import ProtobufEncoding, read
from coord.mvcc.index import key_index, list_cache
from coord.mvcc.index.key_index import KeyIndex, KeyStates
from coord.mvcc.reads.ranges import RangeReader
from coord.node.reads.views import Views
from coord.protocol.ranges import RangeRequest
from simulators.model.store import Model
from tests.mvcc.rig import ALL, COMPACT, DELETE, GRANT, PUT, RANGE, TXN, Rig
from tests.node.fake_context import shares_of
from tests.server.fake_node import FakeNode

SLICE_KEYS = 19


@pytest.fixture(autouse=True)
def small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {
        "mvcc.reads.ranges.RANGE_SLICE_KEYS": SLICE_KEYS,
        "etcd.encoding.chunked.RANGE_SLICE_KEYS": SLICE_KEYS,
        "mvcc.index.sorted_keys.BLOCK_KEYS_MAX": 16,
        "mvcc.index.list_cache.RUN_KEYS": 8,
    }.items():
        monkeypatch.setattr(f"coord.{name}", value)


def drawn_key(rng: random.Random) -> bytes:
    return b"%03d" % rng.randrange(120)


def drawn_write(rng: random.Random) -> tuple[int, list[Any]]:
    def put() -> list[Any]:
        return [drawn_key(rng), rng.randbytes(rng.choice((0, 3, 200))), rng.choice((0, 0, 5))]

    key = drawn_key(rng)
    chance = rng.random()
    if chance < 0.2:
        return DELETE, [key, b"%03d" % (int(key) + 30) if chance < 0.01 else b""]
    if chance < 0.3:  # the range sees the put before that is committed
        return TXN, [[], [[PUT, put()], [RANGE, [*ALL, 0, 0, 0, 0, False, True]]], []]
    if chance < 0.32:
        return TXN, [[], [[PUT, [b"%03d" % number, b"many"]] for number in range(int(key), int(key) + 25)], []]
    return PUT, put()


def listing(rig: Rig, model: Model, rng: random.Random, open_at: list[int]) -> Iterator[None]:
    """Read a range as a client of gRPC gets it, with a pause after each chunk, and compare it with the model's."""
    revision = rng.choice(
        [rig.machine.revision] * 2 + [max(rig.machine.compact_revision, rig.machine.revision - 30, 1)]
    )
    interval = rng.choice((ALL, sorted((drawn_key(rng), drawn_key(rng)))))
    order = rng.choice(((0, 0), (0, 0), (0, 0), (2, 0), (1, 3)))
    arguments = [*interval, rng.choice((0, 0, 1, 40)), revision, *order, False, rng.random() < 0.5, False]
    arguments.append(rng.choice((0, 0, 0, revision // 2)))
    pairs, *ending = model.read(arguments).result
    view = Views(rig.machine, float, shares_of(float)).open(rig.machine.revision, [RangeRequest(*arguments)])
    encoding = ProtobufEncoding(FakeNode())
    chunks = []
    encoder = ChunkedEncoder(encoding, "RangeResponse", None, lambda: values_of_view(view, is_measured=True))
    open_at.append(revision)
    for chunk in encoder.chunks():
        chunks.append(chunk)
        yield
    message = b"".join(map(bytes, filter(None, chunks)))
    open_at.remove(revision)
    assert len(message) == encoder.size_bytes
    assert read("RangeResponse", message)[1:] == [[[*pair[:4], pair[5], pair[4]] for pair in pairs], *ending]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_lists_beside_writes_and_compactions_are_those_of_the_model(seed: int) -> None:
    """Each member reads other ranges, and one restarts. So they have other runs and other blocks."""
    rng = random.Random(seed)
    model = Model()
    rigs = [Rig(), Rig()]
    open_at: list[int] = []

    def write(op: int, arguments: list[Any]) -> None:
        expected = model.write(op, None, arguments)
        assert [rig.write(op, *arguments) for rig in rigs] == [expected] * 2

    write(GRANT, [60, 5])
    for _ in range(200):
        write(*drawn_write(rng))
    for turn in range(12):
        lists = [listing(rig, model, rng, open_at) for rig in rigs for _ in range(8)]
        while lists:
            if next(one := rng.choice(lists[:3] + lists[-3:]), "ended"):
                lists.remove(one)
            if rng.random() < (0.01, 0.2)[turn % 2]:
                write(*drawn_write(rng))
            if rng.random() < 0.01:
                write(COMPACT, [min(open_at, default=rigs[0].machine.revision)])
                rng.choice(rigs).compact_physically()
        if turn % 4 == 3:
            rigs[1].reload()


def test_a_list_whose_deleted_keys_are_compacted_away_fails() -> None:
    rig = Rig()
    for number in range(3 * SLICE_KEYS):
        rig.put(b"%03d" % number)
    machine = rig.machine
    reader = RangeReader(machine.index, rig.backend.read_many, lambda: machine.compact_revision)
    slices = reader.slices(RangeRequest(*ALL, keys_only=True), machine.revision)
    assert [len(next(slices)), len(next(slices))] == [SLICE_KEYS, 0]
    rig.write(DELETE, *ALL)
    rig.write(COMPACT, rig.put(b"later").revision)
    rig.compact_physically()
    with pytest.raises(Compacted):
        next(slices)


class Listed:
    """An index with keys of which a list counts those that it looks up."""

    def __init__(self, count: int, monkeypatch: pytest.MonkeyPatch) -> None:
        self.index = KeyIndex()
        self.revision = 1
        self._looked_up = 0
        for number in range(count):
            self.put(b"%03d" % number)
        monkeypatch.setattr(key_index, "getitem", self._getitem)

    def _getitem(self, shard: dict[bytes, bytes], key: bytes) -> bytes:
        self._looked_up += 1
        return shard[key]

    def put(self, key: bytes) -> None:
        self.revision += 1
        self.index.put(key, self.revision)

    def lookups(self, start: bytes = b"0", end: bytes | None = b"1") -> int:
        self._looked_up = 0
        found, changed, stop = self.index.list_at(start, end, 1000, self.revision)
        looked_up = self._looked_up
        assert (found, changed) == self.index.states_at(self.index.keys.slice(start, end, 1000), self.revision)
        assert stop == end
        return looked_up


def test_a_list_looks_up_only_the_runs_that_have_changed(monkeypatch: pytest.MonkeyPatch) -> None:
    listed = Listed(80, monkeypatch)
    assert [listed.lookups(), listed.lookups(), listed.lookups(b"007", b"061")] == [80, 0, 0]
    for key, lookups in (b"000", 8), (b"079", 8), (b"024", 8), (b"+", 0), (b"1", 0), (b"0", 9), (b"055+", 9):
        listed.put(key)
        assert [listed.lookups(), listed.lookups()] == [lookups, 0]
    listed.index.delete(b"040", listed.revision)
    assert [listed.lookups(), listed.lookups()] == [7, 0]


def test_runs_and_the_gaps_between_them_share_the_bound_of_a_step(monkeypatch: pytest.MonkeyPatch) -> None:
    listed = Listed(80, monkeypatch)
    listed.lookups()
    index = listed.index
    revision = listed.revision
    listed.put(b"010")
    found, changed, stop = index.list_at(b"003", None, 20, revision)
    assert (found.keys, changed, stop) == ([b"%03d" % number for number in range(3, 23)], [7], b"023")
    # The keys that were created later are in no result, but it takes time to see that.
    for number in range(30):
        listed.put(b"0%d4+%d" % (3 + number // 6, number))
    found, _, stop = index.list_at(b"024", None, 40, revision)
    assert 16 <= len(found) < 40
    assert found.keys == [key for number in range(24, 80) if (key := b"%03d" % number) < (stop or b"")]


@pytest.mark.parametrize(("limit", "counts"), [(0, [19, 19]), (1, [9]), (8, [17]), (20, [19, 19])])
def test_a_short_list_takes_few_keys_from_the_index(
    limit: int, counts: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    listed = Listed(30, monkeypatch)
    asked = list[int]()
    list_at = KeyIndex.list_at
    monkeypatch.setattr(KeyIndex, "list_at", lambda *arguments: asked.append(arguments[3]) or list_at(*arguments))
    list(RangeReader(listed.index, list, int).slices(RangeRequest(*ALL, limit, keys_only=True), listed.revision))
    assert asked == counts


@pytest.mark.parametrize("key", [b"003", b"003+"])
def test_a_change_that_was_listed_and_then_undone_is_in_no_later_list(
    key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    listed = Listed(16, monkeypatch)
    old = listed.index.latest(key)
    listed.put(key)
    listed.lookups()
    listed.index.restore(key, old)
    assert listed.lookups()


def test_a_run_can_reach_to_the_end_of_the_keyspace(monkeypatch: pytest.MonkeyPatch) -> None:
    listed = Listed(16, monkeypatch)
    assert [listed.lookups(b"008", None), listed.lookups(end=None), listed.lookups(end=b"012")] == [8, 8, 0]
    listed.put(b"\xff")
    assert [listed.lookups(end=None), listed.lookups(end=None)] == [9, 0]


def test_few_keys_and_long_keys_are_not_cached(monkeypatch: pytest.MonkeyPatch) -> None:
    listed = Listed(6, monkeypatch)
    long = bytes(list_cache.RUN_KEY_BYTES_MAX)
    for _ in range(2):
        assert [listed.lookups(end=b"001"), listed.lookups(b"003" + long), listed.lookups(end=b"001" + long)] == [
            1,
            2,
            2,
        ]
    assert [listed.lookups(end=b"002"), listed.lookups(end=b"002")] == [2, 0]
    listed.put(b"004" + long)
    assert [listed.lookups(), listed.lookups()] == [5, 5]


@pytest.mark.parametrize("count", [32, 125])
def test_the_memory_of_the_runs_is_bounded(count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(list_cache, "RUN_KEYS", 128)
    monkeypatch.setattr(list_cache, "CACHE_BYTES_MAX", 100_000)
    listed = Listed(0, monkeypatch)
    held = []
    for number in range(4000):
        listed.put(b"%040d" % number)
    tracemalloc.start()
    try:
        for first in range(0, 4000, count):
            assert listed.lookups(b"%040d" % first, b"%040d" % (first + count)) == count
            held.append(tracemalloc.get_traced_memory()[0])
    finally:
        tracemalloc.stop()
    assert 85_000 < max(held[len(held) // 2 :]) < 110_000


def test_dropped_runs_give_their_room_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(list_cache, "CACHE_BYTES_MAX", 3000)
    listed = Listed(24, monkeypatch)
    listed.lookups()
    for _ in range(5):
        listed.put(b"000")
        assert [listed.lookups(), listed.lookups()] == [8, 0]


def test_writes_stop_paying_for_a_list_that_is_not_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(list_cache, "WRITES_MAX", 10)
    listed = Listed(16, monkeypatch)
    listed.lookups()
    for writes, lookups in (9, 0), (9, 0), (10, 16):
        for _ in range(writes):
            listed.put(b"other")
        assert listed.lookups() == lookups
    for _ in range(10):
        listed.put(b"other")
    monkeypatch.delattr(list_cache.ListCache, "drop")
    listed.put(b"000")
    assert listed.index.delete(b"001", listed.revision + 1)


@pytest.mark.parametrize("deleted", [range(0), range(0, 100, 2), range(100)], ids=["none", "half", "all"])
def test_a_step_looks_at_few_keys_however_many_have_changed(deleted: range, monkeypatch: pytest.MonkeyPatch) -> None:
    rig = Rig()
    looked_at = list[int]()
    keys_at = KeyIndex.keys_at
    keys = [b"%03d" % number for number in range(100)]
    revision = [rig.put(key).revision for key in keys][-1]
    for number in deleted:
        rig.write(DELETE, keys[number])
    for number in range(60):
        rig.put(b"050+%d" % number)
    monkeypatch.setattr(
        KeyIndex, "keys_at", lambda index, some, at: looked_at.append(len(some)) or keys_at(index, some, at)
    )
    found: list[bytes] = []
    for batch in RangeReader(rig.machine.index, rig.backend.read_many, int).slices(
        RangeRequest(*ALL, keys_only=True), revision
    ):
        assert len(batch) <= SLICE_KEYS
        if isinstance(batch, KeyStates):
            found += batch.keys
        else:
            assert sum(looked_at) <= SLICE_KEYS
            looked_at.clear()
    assert found == keys


@pytest.mark.nightly
def test_lists_are_those_of_the_model_for_more_seeds() -> None:
    for seed in range(2, 30):
        test_lists_beside_writes_and_compactions_are_those_of_the_model(seed)
