"""The index and its sorted keys give the right answers, and the garbage collector does not track them."""

from __future__ import annotations

import gc
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coord.mvcc.index.key_index import DELETED, POSITION, KeyIndex, unpack_state
from coord.mvcc.index.sorted_keys import BLOCK_KEYS_MAX, SortedKeys
from coord.mvcc.revisions.compaction import dead_positions

names = st.binary(min_size=1, max_size=2)
steps = st.lists(
    st.one_of(
        st.tuples(st.just("add"), st.lists(names, max_size=60)),
        st.tuples(st.just("discard"), st.integers(0, 2**32)),
        st.tuples(st.just("slice"), st.tuples(names, st.one_of(st.none(), names), st.integers(1, 400))),
    ),
    max_size=40,
)


@pytest.mark.slow
@settings(max_examples=60, deadline=None, derandomize=True)
@given(script=steps, start=st.integers(0, 1200))
def test_ordered_keys_are_a_sorted_set(script: list[tuple[str, Any]], start: int) -> None:
    keys = SortedKeys()
    model = set[bytes]()
    for number in range(start):
        name = (number * 7919 % 65536).to_bytes(2, "big")
        keys.add(name, 1)
        model.add(name)
    for what, argument in script:
        if what == "add":
            for name in argument:
                if name not in model:
                    keys.add(name, 1)
                    model.add(name)
        elif what == "discard":
            gone = [name for name in sorted(model) if hash((name[0], argument)) % 3 == 0]
            for key in gone:
                keys.remove(key)
            model.difference_update(gone)
        else:
            first, end, count = argument
            expected = [name for name in sorted(model) if name >= first and (end is None or name < end)]
            assert keys.slice(first, end, count) == expected[:count]
        assert len(keys) == len(model)
    assert keys.slice(b"", None, 2**40) == sorted(model)


def test_a_slice_is_full_wherever_it_starts() -> None:
    """Readers take a slice with fewer keys than they asked for as the last one."""
    keys = SortedKeys()
    names = [b"%04d" % (number * 7919 % 1000) for number in range(1000)]
    for name in names:
        keys.add(name, 1)
    names.sort()
    for start in range(0, 1000, 3):
        for count in (1, 100, BLOCK_KEYS_MAX, 700):
            assert keys.slice(names[start], None, count) == names[start : start + count]
            assert keys.slice(names[start] + b"\0", b"0900", count) == names[start + 1 : max(900, start + 1)][:count]


def test_blocks_stay_small_whatever_the_order() -> None:
    for order in (range(5000), range(5000, 0, -1), [number * 7919 % 10007 for number in range(5000)]):
        keys = SortedKeys()
        for number in order:
            keys.add(b"%08d" % number, 1)
        sizes = [len(block) for block in keys._blocks]
        assert max(sizes) <= BLOCK_KEYS_MAX
        assert len(sizes) < 5000 // (BLOCK_KEYS_MAX // 3)
        for number in order:
            keys.remove(b"%08d" % number)
        assert len(keys._blocks) == 1


def test_keys_in_order_fill_their_blocks() -> None:
    keys = SortedKeys()
    for number in range(5000):
        keys.add(b"%08d" % number, 1)
    assert len(keys._blocks) == -(-5000 // BLOCK_KEYS_MAX)


@pytest.mark.slow
def test_the_garbage_collector_tracks_no_object_per_key() -> None:
    index = KeyIndex()
    for number in range(3000):
        for mod in range(1 + number % 3 * 6):
            key = b"%d" % number
            index.put(key, number * 13 + mod)
    assert any(index._history)
    index.keys.slice(b"\0", None, 10)
    gc.collect()
    for shard in (*index._states, *index._history, *index.keys._blocks):
        for key, value in shard.items():
            assert not gc.is_tracked(key)
            assert not gc.is_tracked(value)


def positions(packed: bytes | bytearray) -> list[tuple[int, int]]:
    return [(mod, sub & ~DELETED) for mod, sub in POSITION.iter_unpack(packed)]


class History:
    """All positions of a key, as a list."""

    def __init__(self) -> None:
        self.positions: list[tuple[int, int, bool]] = []

    def newest_at(self, revision: int) -> tuple[tuple[int, int] | None, bool]:
        below = [position for position in self.positions if position[0] <= revision]
        return (below[-1][:2], below[-1][2]) if below else (None, False)


@pytest.mark.slow
@settings(max_examples=150, deadline=None, derandomize=True)
@given(
    changes=st.lists(st.tuples(st.integers(0, 2), st.booleans(), st.integers(0, 2)), max_size=60),
    prunes=st.lists(st.integers(0, 40), max_size=3),
)
def test_key_history_matches_a_list_model(changes: list[tuple[int, bool, int]], prunes: list[int]) -> None:
    index = KeyIndex()
    models = [History() for _ in range(3)]
    mod = 2
    sub = 0
    for which, deletes, step in changes:
        mod, sub = (mod + step, 0) if step else (mod, sub + 1)
        key = b"k%d" % which
        model = models[which]
        is_delete = deletes and bool(model.positions) and not model.positions[-1][2]
        (index.delete if is_delete else index.put)(key, mod, sub)
        model.positions.append((mod, sub, is_delete))
    compacted = 0
    for at in [0, *sorted(prunes)]:
        compacted = max(compacted, at)
        for which, model in enumerate(models):
            key = b"k%d" % which
            dead, gone = index.prune([key], compacted)
            # All positions above `compacted` stay, and the newest one at or below it. But a delete below it goes.
            below = [position for position in model.positions if position[0] <= compacted]
            kept = below[-1:] if below and not (below[-1][2] and below[-1][0] < compacted) else []
            kept += [position for position in model.positions if position[0] > compacted]
            if compacted:
                expected_dead = [position[:2] for position in model.positions if position not in kept]
                assert positions(dead) == expected_dead
                assert gone == ([key] if model.positions and not kept else [])
                model.positions = kept
            if gone:
                index.forget(gone)
            for revision in range(compacted, mod + 2):
                assert index.newest_at(key, revision) == model.newest_at(revision)
                if index.position_at(key, revision) is not None:
                    assert key in index.slice(b"", None, 99, revision)
                position = index.position_at(key, revision)
                asked = [key, b"unknown"]
                assert index.positions_at(asked, revision) == ([] if position is None else [position])
                found = [one[:2] for one in index.found_at(asked, revision)]
                assert found == ([] if position is None else [(key, position)])
    known = [b"k%d" % which for which, model in enumerate(models) if model.positions]
    alive = [b"k%d" % which for which, model in enumerate(models) if model.positions and not model.positions[-1][2]]
    assert index.slice(b"", None, 99, 1) == known
    assert index.slice(b"", None, 2, 1) == known[:2]
    assert index.slice(b"", None, 99, mod) == index.keys.slice(b"", None, 99) == alive
    assert len(index) == len(known)


def test_compaction_of_a_long_history_drops_only_older_revisions() -> None:
    """The index keeps the positions of a key with many changes in two places. Pruning must treat both alike."""
    index = KeyIndex()
    model = History()
    for mod in range(2, 102):
        is_delete = mod % 10 == 0
        (index.delete if is_delete else index.put)(b"k", mod)
        model.positions.append((mod, 0, is_delete))
    for compacted in (1, 2, 5, 30, 31, 60, 88, 93, 99, 100, 101, 200):
        dead, gone = index.prune([b"k"], compacted)
        newest, is_delete = model.newest_at(compacted)
        kept = [
            position
            for position in model.positions
            if position[0] > compacted or (position[:2] == newest and not (is_delete and position[0] < compacted))
        ]
        assert positions(dead) == [position[:2] for position in model.positions if position not in kept]
        assert gone == []
        model.positions = kept
        for revision in range(compacted, 103):
            assert index.newest_at(b"k", revision) == model.newest_at(revision)
        if compacted > 93:
            assert not any(index._history)
    assert model.positions == [(101, 0, False)]


def test_only_reads_of_past_revisions_visit_deleted_keys() -> None:
    """Only reads at older revisions see deleted keys, so that many past locks do not slow down a new one."""
    index = KeyIndex()
    for number in range(1, 1001):
        index.put(b"k%d" % number, 2 * number)
        index.delete(b"k%d" % number, 2 * number + 1)
    assert index.slice(b"", None, 5, 2001) == []
    assert len(index.slice(b"", None, 5000, 2)) == 1000
    assert len(index.slice(b"", None, 5000, 2000)) <= BLOCK_KEYS_MAX
    index.finish_load(2001)
    assert index.slice(b"", None, 5, 2001) == []
    assert index.slice(b"", None, 2, 2000) == [b"k1", b"k10"]
    dead, gone = index.prune([b"k1", b"unknown"], 2001)
    assert (positions(dead), gone) == ([(2, 0), (3, 0)], [b"k1"])
    index.forget(gone)
    assert index.slice(b"", None, 1, 2000) == [b"k10"]


def test_a_compaction_forgets_the_names_of_keys_that_are_gone() -> None:
    index = KeyIndex()
    for mod, key in enumerate((b"gone", b"kept", b"late"), 2):
        index.put(key, mod)
    for mod, key in enumerate((b"gone", b"late"), 5):
        index.delete(key, mod)
    assert index.slice(b"", None, 9, 4) == [b"gone", b"kept", b"late"]
    assert [found for found in dead_positions(index, 6) if found] == [[(2, 0), (4, 0), (5, 0)]]
    assert index.slice(b"", None, 9, 4) == [b"kept", b"late"]
    index.put(b"gone", 7)
    assert index.slice(b"", None, 9, 7) == [b"gone", b"kept"]


def test_restore_undoes_a_delete_and_a_recreation() -> None:
    index = KeyIndex()
    first = (2, 0, 2, 1, 0)
    dead = (3, 0, 0, 0, 0)
    index.put(b"k", 2)
    index.delete(b"k", 3)
    index.restore(b"k", first)
    assert index.slice(b"", None, 9, 9) == [b"k"]
    index.delete(b"k", 3)
    index.put(b"k", 4)
    index.restore(b"k", dead)
    assert index.slice(b"", None, 9, 9) == []
    assert index.slice(b"", None, 9, 2) == [b"k"]


def test_a_change_sets_the_new_state_and_returns_the_old_one() -> None:
    index = KeyIndex()
    assert index.delete(b"k", 2) is None
    assert index.put(b"k", 2) == (2, 1, 0, None)
    was = (2, 0, 2, 1, 0)
    for mod in range(3, 40):
        sub = mod % 3
        lease = mod % 4
        if mod % 7:
            state = (mod, sub, was[2] or mod, was[3] + 1, lease)
            create, version, old_lease, packed = index.put(b"k", mod, sub, lease)
            assert (create, version) == state[2:4]
        else:
            state = (mod, sub, 0, 0, 0)
            old_lease, packed = index.delete(b"k", mod, sub)
            assert index.delete(b"k", mod, sub + 1) is None
        assert (old_lease, unpack_state(packed), index.latest(b"k")) == (was[4], was, state)
        was = state
    assert any(index._history)


def test_compaction_finds_every_key_with_history() -> None:
    index = KeyIndex()
    for mod in range(2, 40):
        index.put(b"k", mod)
        assert [key for keys in index.keys_with_history() for key in keys] == [b"k"][: mod - 2]
    index.put(b"dead", 2)
    index.delete(b"dead", 3)
    index.prune([b"dead"], 3)
    assert index.position_at(b"dead", 3) is None
    assert sorted(key for keys in index.keys_with_history() for key in keys) == [b"dead", b"k"]


def test_restore_undoes_the_last_of_many_changes() -> None:
    index = KeyIndex()
    for mod in range(2, 40):
        old = index.latest(b"k")
        index.put(b"k", mod)
        index.restore(b"k", old)
        assert index.latest(b"k") == old
        assert [index.position_at(b"k", revision) for revision in range(2, mod)] == [(one, 0) for one in range(2, mod)]
        index.put(b"k", mod)
    assert any(index._history)


def test_restore_undoes_one_change() -> None:
    index = KeyIndex()
    first = (2, 0, 2, 1, 0)
    second = (3, 0, 2, 2, 0)
    for mod in (2, 3, 4):
        index.put(b"k", mod)
    index.restore(b"k", second)
    assert index.latest(b"k") == second
    assert index.position_at(b"k", 2) == (2, 0)
    index.restore(b"k", first)
    index.restore(b"k", None)
    assert index.latest(b"k") is None
    assert len(index.keys) == len(index) == 0
    assert not any(index._history)
