"""What a mirror writes: revisions stay whole, nothing is written twice, and only skipped keys are left out."""

from __future__ import annotations

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.copying.mirror.changes import Backlog, Change, Reassembler, RevisionChanges, TxnLimits, differences
from coord.copying.mirror.checkpoint import Checkpoint, Lag
from coord.copying.mirror.key_filter import KeyMapping

KEYS = [b"%d" % number for number in range(5)]
PAIRS = st.dictionaries(st.sampled_from(KEYS), st.sampled_from([b"x", b"y"]))
HISTORY = st.lists(st.sets(st.sampled_from(KEYS), min_size=1).map(sorted), max_size=8)


def put(key: bytes, value: bytes = b"") -> Change:
    return Change(key, value)


def is_nobodys(pair: tuple[bytes, bytes, int]) -> bool:
    return False


def steps(history: list[list[bytes]]) -> list[RevisionChanges]:
    return [
        RevisionChanges(number, [put(key, b"%d" % number) for key in keys])
        for number, keys in enumerate(history, start=2)
    ]


@given(PAIRS, PAIRS)
def test_the_differences_make_two_ranges_equal_and_touch_nothing_else(
    wanted: dict[bytes, bytes], found: dict[bytes, bytes]
) -> None:
    changes = list(
        differences(*([(*pair, 0) for pair in sorted(side.items())] for side in (wanted, found)), is_nobodys, [])
    )
    after = dict(found)
    for change in changes:
        assert found.get(change.key) != change.value, "it was right already"
        if change.value is None:
            del after[change.key]
        else:
            after[change.key] = change.value
    assert after == wanted
    assert len({change.key for change in changes}) == len(changes)


def test_the_key_of_another_owner_is_deleted_in_a_transaction_before_its_copy() -> None:
    wanted = [(b"copy", b"v", 0), (b"other", b"v", 7), (b"same", b"v", 5)]
    changes = differences(wanted, [(key, value, 5) for key, value, _ in wanted], is_nobodys, [])
    assert list(TxnLimits(100, 1000).fill(changes)) == [
        [Change(b"copy", None)],
        [Change(b"copy", b"v"), Change(b"other", None)],
        [Change(b"other", b"v"), Change(b"same", b"v")],
    ]


def test_contenders_of_the_target_are_left_alone_and_released_ones_stay_away() -> None:
    wanted = [(b"a/2", b"new", 0), (b"b/3", b"", 3), (b"b/4", b"", 4), (b"c/5", b"new", 5)]
    found = [(b"a/1", b"", 1), (b"a/2", b"", 2), (b"c/5", b"", 0), (b"d/6", b"", 6), (b"d/7", b"", 6)]
    left_alone = []
    same = [(b"e/8", b"", 8)]
    changes = differences(wanted + same, found + same, lambda pair: pair[2] != 4, left_alone)
    assert list(changes) == [Change(b"b/4", b""), Change(b"c/5", b"new"), Change(b"d/7", None)]
    assert left_alone == [b"a/1", b"a/2", b"b/3", b"d/6"]


@pytest.mark.parametrize(
    ("key", "lease"),
    [
        (b"a/1f", 31),
        (b"/7" + b"f" * 15, 2**63 - 1),
        (b"a/" + b"f" * 15, 2**60 - 1),
        *((key, 0) for key in (b"1f", b"a/01", b"a/1F", b"a/1\n", b"a/", b"a/8" + b"0" * 15, b"a/1" + b"0" * 16)),
    ],
)
def test_a_change_knows_with_which_lease_its_key_is_a_contender(key: bytes, lease: int) -> None:
    assert put(key).spared_lease == lease


def test_a_group_leaves_room_for_its_compares() -> None:
    keys = [b"a", b"b", b"c", b"x/1", b"d", b"e", b"f", b"g", b"h", b"i", b"x/2"]
    assert list(map(len, TxnLimits(3, 1000).fill(map(put, keys)))) == [3, 2, 3, 2, 1]
    assert (put(b"x/y").size_bytes, put(b"x/1", b"v").size_bytes) == (2 * 35, 3 * 35 + 1)


@given(HISTORY, st.integers(1, 6))
def test_batches_keep_revisions_whole_where_they_fit(history: list[list[bytes]], ops: int) -> None:
    backlog = Backlog(TxnLimits(ops, 10_000))
    for step in steps(history):
        backlog.add(step)
    batches = list(backlog.batches())
    assert [change for batch in batches for change in batch.changes] == [
        change for step in steps(history) for change in step.changes
    ]
    for batch in batches:
        assert len(batch.changes) <= ops
        assert len({change.key for change in batch.changes}) == len(batch.changes), "the target refuses these"
    sizes = {step.revision: len(step.changes) for step in steps(history)}
    split = {batch.revision for batch in batches if batch.part}
    assert split == {revision for revision, size in sizes.items() if size > ops}


@given(HISTORY, st.integers(1, 6), st.data())
def test_a_new_process_resumes_after_the_checkpoint(history: list[list[bytes]], ops: int, data: st.DataObject) -> None:
    """The watch begins again with the revision that is missing in part."""
    whole = steps(history)
    backlog = Backlog(TxnLimits(ops, 10_000))
    for step in whole:
        backlog.add(step)
    batches = list(backlog.batches())
    written = batches[: data.draw(st.integers(0, len(batches)))]
    checkpoint = Checkpoint(1, b"", "a", 1)
    for batch in written:
        checkpoint = checkpoint.at(batch.revision, batch.part)
    checkpoint = Checkpoint.from_value(checkpoint.to_value())
    rest = Backlog(TxnLimits(ops, 10_000))
    for step in whole:
        if step.revision >= checkpoint.since:
            rest.add(step.after(checkpoint.part) if step.revision == checkpoint.revision else step)
    done = [change for batch in (*written, *rest.batches()) for change in batch.changes]
    assert done == [change for step in whole for change in step.changes]


def test_a_large_value_goes_alone_and_small_ones_share_a_transaction() -> None:
    backlog = Backlog(TxnLimits(100, 1000))
    for revision, size in enumerate([10, 10, 2000, 10], start=2):
        backlog.add(RevisionChanges(revision, [put(b"%d" % revision, bytes(size))]))
    assert [len(batch.changes) for batch in backlog.batches()] == [2, 1, 1]


@given(HISTORY, st.lists(st.integers(0, 30)))
def test_revisions_are_whole_however_the_messages_are_cut(history: list[list[bytes]], cuts: list[int]) -> None:
    events = [(step.revision, change) for step in steps(history) for change in step.changes]
    places = sorted({0, len(events), *(cut for cut in cuts if cut < len(events))})
    reassembler = Reassembler()
    found = []
    for start, end in pairwise(places):
        found += reassembler.feed(events[start:end], is_fragment=end < len(events))
    assert found == steps(history)


@pytest.mark.parametrize(("target", "key"), [(b"", b"cfg"), (b"coord/", b"cfgmirror/x")])
def test_a_name_that_a_copy_cannot_have_is_refused(target: bytes, key: bytes) -> None:
    assert KeyMapping(b"cfg", target).target_key(b"cfg/a") == target + b"/a"
    with pytest.raises(
        ValueError, match=f"'{key.decode()}' would get the invalid name .* choose another --dest-prefix"
    ):
        KeyMapping(b"cfg", target).target_key(key)


def test_a_foreign_value_is_no_checkpoint() -> None:
    for value in (b"", b"[]", b"{}", b'{"source":"x"}'):
        with pytest.raises(
            ValueError, match=r"a key below 'coord/mirror/', .* has a value that is not a mirror's checkpoint"
        ):
            Checkpoint.from_value(value)


def test_the_lag_grows_while_changes_are_missing_or_the_source_is_silent() -> None:
    lag = Lag(0.0, revision=10)
    lag.observe(10, 1.0)
    assert (lag.revisions, lag.seconds(1.0), lag.seconds(60.0)) == (0, 0.0, 59.0)
    for revision, now_s in ((15, 3.0), (18, 4.0), (20, 5.0)):
        lag.observe(revision, now_s)
    assert (lag.revisions, lag.seconds(6.0)) == (10, 5.0)
    lag.reached(16)
    assert (lag.revisions, lag.seconds(6.0)) == (4, 3.0), "at 3 s, the source had no more than this"
    lag.reached(20)
    assert (lag.revisions, lag.seconds(6.0)) == (0, 1.0)
