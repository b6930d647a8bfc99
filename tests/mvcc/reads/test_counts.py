"""A count at a past revision is exact, and costs nothing for the keys that have not changed."""

import random

import pytest

from coord.mvcc.index.key_index import KeyIndex
from coord.mvcc.index.sorted_keys import BLOCK_KEYS_MAX, SortedKeys
from coord.mvcc.reads.counts import count_keys
from coord.mvcc.reads.ranges import RangeReader
from coord.mvcc.slicing import SliceBudget, run
from coord.protocol.ops import Op
from coord.protocol.ranges import RangeRequest
from tests.mvcc.rig import DELETE, Rig


@pytest.fixture
def visited(monkeypatch):
    """The keys that were taken from the index."""
    keys = []
    take = SortedKeys.slice

    def noting(*arguments):
        keys.extend(found := take(*arguments))
        return found

    monkeypatch.setattr(SortedKeys, "slice", noting)
    return keys


@pytest.mark.parametrize("seed", range(8))
def test_counts_and_slices_are_exact_beside_writes_rollbacks_and_restarts(seed, monkeypatch):
    monkeypatch.setattr("coord.mvcc.index.sorted_keys.BLOCK_KEYS_MAX", 16)
    monkeypatch.setattr("coord.mvcc.slicing.SLICE_WORK", 20)
    rng = random.Random(seed)
    index = KeyIndex()
    past = [set()]
    records = []

    def name():
        return b"%03d" % rng.randrange(300)

    def change():
        first = rng.randrange(300)
        revision = len(past)
        deletes = rng.random() < 0.4
        undo = []
        keys = {b"%03d" % (first + step) for step in range(rng.choice((1, 1, 15)))}
        for sub, key in enumerate(sorted(keys & past[-1] if deletes else keys)):
            undo.append((key, index.latest(key)))
            (index.delete if deletes else index.put)(key, revision, sub)
        live = past[-1] - keys if deletes else past[-1] | keys
        assert run(count_keys(index, b"", None, revision)) == len(live)
        if rng.random() < 0.2:
            for key, old in reversed(undo):
                index.restore(key, old)
        else:
            past.append(live)
            records.extend((key, index.latest(key), 0) for key, _ in undo)

    def beside_writes(steps):
        while True:
            try:
                next(steps)
            except StopIteration as stop:
                return stop.value
            change()

    for turn in range(300):
        change()
        if not turn % 50:
            index = KeyIndex()
            index.load(records)
            index.finish_load(len(past) - 1)
        revision = max(0, len(past) - rng.randint(1, 9))
        end = rng.choice((None, name()))
        for start in (name(), name()):
            wanted = sorted(key for key in past[revision] if start <= key < (end or b"z"))
            assert beside_writes(count_keys(index, start, end, revision)) == len(wanted)
            some = index.slice(start, end, 30, revision)
            assert index.keys_at(some, revision) == [key for key in wanted if len(some) < 30 or key <= some[-1]]


def test_a_page_costs_what_it_holds(visited):
    index = KeyIndex()
    for number in range(20_000):
        index.put(b"a/%05d" % number, 2, number)
    for number in range(20_000):
        index.put(b"b/%05d" % number, 3, number)

    def keys_visited(first):
        visited.clear()
        request = RangeRequest(b"a/%05d" % first, b"a0", 100, keys_only=True)
        records, more, count = run(RangeReader(index, list, int).steps(request, 2))
        assert (len(records), more, count) == (100, True, 20_000 - first)
        return len(visited)

    assert keys_visited(0) < 200 + BLOCK_KEYS_MAX
    for number in range(0, 20_000, 20):
        index.put(b"a/%05d-new" % number, 4, number)
    assert keys_visited(100) < 200 + BLOCK_KEYS_MAX, "all blocks have changed, but the page before was counted"


def test_the_time_of_a_holder_costs_nothing_for_earlier_contenders(visited):
    rig = Rig()
    for number in range(16, 2_000):
        rig.put(b"job/%x" % number)
    rig.write(DELETE, b"job/", b"job0")
    rig.write(Op.LEASE_GRANT, 60, 5)
    rig.put(b"job/5", b"", 5)
    rig.put(b"later")
    locks = rig.machine.locks
    budget = SliceBudget()
    queue = run(locks.queue((b"job", False), budget))
    visited.clear()
    run(locks.since_ms(queue, 1, 0, budget))
    assert visited == [b"job/5"]
