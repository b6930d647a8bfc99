"""A range of the few oldest or newest keys equals a plain sort, and costs nothing for the keys behind them."""

import cProfile
import pstats
import random

import pytest

from coord.codec import decode
from coord.mvcc.index.key_index import KeyIndex
from coord.mvcc.index.sorted_keys import SortedKeys
from coord.mvcc.reads.ranges import RangeReader
from coord.mvcc.slicing import run
from coord.protocol.ranges import RangeRequest
from coord.types import SortOrder, SortTarget
from tests.mvcc.rig import DELETE, PUT, RANGE, Rig


def by_age(start, end, limit, order=SortOrder.ASCEND, revision=0, keys_only=True):
    return RangeRequest(start, end, limit, revision, order, SortTarget.CREATE, keys_only=keys_only)


@pytest.fixture
def small_blocks(monkeypatch):
    for name, value in (("BLOCK_KEYS_MAX", 16), ("GROUP_BLOCKS", 4), ("SPARE_BLOCKS", 1)):
        monkeypatch.setattr(f"coord.mvcc.index.sorted_keys.{name}", value)
    monkeypatch.setattr("coord.mvcc.reads.ranges.RANGE_SLICE_KEYS", 20)


@pytest.mark.slow
@pytest.mark.nightly_but(2)
@pytest.mark.parametrize("seed", range(4))
def test_the_answer_is_that_of_a_stable_sort_beside_writes_rollbacks_and_restarts(seed, small_blocks):
    rng = random.Random(seed)
    rig = Rig()
    live = {}
    past = {1: {}}

    def name():
        return b"%03d" % rng.randrange(600)

    def change():
        oldest = sorted(live, key=live.get)[: rng.choice((0, 0, 2))]
        first = rng.randrange(600)
        stretch = [b"%03d" % (first + step) for step in range(rng.choice((0,) * 30 + (60,)))]
        deleted = {*oldest, name(), *stretch}
        added = [key for key in dict.fromkeys(name() for _ in range(rng.choice((1, 2, 12)))) if key not in deleted]
        writes = [[DELETE, [key]] for key in sorted(deleted)] + [[PUT, [key, b"v"]] for key in added]
        if rng.random() < 0.2:
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr("coord.mvcc.writes.txn.REPLY_BYTES_MAX", -1)
                assert not rig.txn([], [*writes, [RANGE, [b"0", b"9", 1, 0, 1, 2]]]).ok
            return
        revision = rig.txn([], writes).revision
        for key in deleted:
            live.pop(key, None)
        for key in added:
            live.setdefault(key, revision)
        past[revision] = dict(live)

    def beside_writes(steps):
        while True:
            try:
                next(steps)
            except StopIteration as stop:
                return stop.value
            change()

    for turn in range(150):
        for _ in range(rng.choice((1, 1, 1, 10))):
            change()
        if turn == 100:
            rig.reload()
        if rng.random() < 0.1:
            rig.range(name(), b"9", 100)
        revision = max(1, rig.machine.revision - rng.choice((0, 0, 1, 5, 50)))
        start = rng.choice((b"0", name()))
        end = rng.choice((b"\0", name()))
        limit = rng.choice((1, 3, 8, 100))
        order = rng.choice((SortOrder.ASCEND, SortOrder.DESCEND))
        inside = sorted(one for one in past[revision].items() if start <= one[0] < (end.strip(b"\0") or b"z"))
        inside.sort(key=lambda one: one[1], reverse=order == SortOrder.DESCEND)
        request = by_age(start, end, limit, order, revision, rng.random() < 0.5)
        records, more, count = beside_writes(rig.machine.range(request))
        assert [tuple(decode(record)[:2]) for record in records] == inside[:limit]
        assert (more, count) == (len(inside) > limit, len(inside))


class Backlog:
    """Random keys, of which as many again were deleted."""

    def __init__(self, size):
        self.index = KeyIndex()
        self.revision = 1
        self._rng = random.Random(1)
        for key in [self.put() for _ in range(2 * size)][:size]:
            self.delete(key)

    def put(self):
        self.revision += 1
        self.index.put(key := b"q/%016x" % self._rng.getrandbits(64), self.revision)
        return key

    def delete(self, key):
        self.revision += 1
        self.index.delete(key, self.revision)

    def take(self, order, age):
        """Take the first key, as it was `age` revisions ago, and put another."""
        steps = RangeReader(self.index, self._read, int).steps(by_age(b"q/", b"q0", 8, order), self.revision - age)
        self.delete(decode(run(steps)[0][0])[0])
        self.put()

    def _read(self, positions):
        raise AssertionError("the index has all that is asked for")


def calls_of(work):
    with cProfile.Profile() as profile:
        for _ in range(30):
            work()
    return pstats.Stats(profile).total_calls


@pytest.mark.slow
@pytest.mark.parametrize("order", [SortOrder.ASCEND, SortOrder.DESCEND])
def test_the_first_keys_cost_the_same_before_many_others_and_their_tombstones(order):
    short = Backlog(100)
    long = Backlog(30_000)
    first = calls_of(lambda: long.take(order, 0))
    assert first < 30_000 * 2, "not even the first search looks at each key"
    assert calls_of(lambda: long.take(order, 0)) < 2 * calls_of(lambda: short.take(order, 0))

    def beside_a_put():
        long.put()
        long.take(order, 1)

    assert calls_of(beside_a_put) < 30 * 5_000, "a write between two steps of a read makes it no scan"


class Counted(list):
    """A list that counts the items that are read."""

    reads = 0

    def __getitem__(self, place):
        found = super().__getitem__(place)
        self.reads += len(found) if isinstance(place, slice) else 1
        return found


def test_a_count_and_a_read_of_the_past_skip_whole_groups_of_blocks(monkeypatch):
    monkeypatch.setattr("coord.mvcc.index.sorted_keys.BLOCK_KEYS_MAX", 2)
    keys = SortedKeys.of([b"%05d" % number for number in range(5_000)], lambda _: (1, 1))
    keys.count(b"", None)
    keys._blocks = Counted(keys._blocks)
    keys._added_at = Counted(keys._added_at)
    keys.add(b"02500+", 2)
    assert keys.count(b"", None) == 5_001
    assert keys.slice(b"", None, 9, 1) == [b"02500", b"02500+"]
    assert keys._blocks.reads + keys._added_at.reads < 500
