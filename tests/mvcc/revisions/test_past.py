"""The times of revisions, the versions of a key, diffs and reverts, on a state machine."""

from __future__ import annotations

import random
from typing import Any

import pytest

from coord.codec import decode
from coord.errors import Compacted, PermissionDenied
from coord.mvcc.backend import Table
from coord.mvcc.machine import StateMachine
from coord.mvcc.revisions import past, times
from coord.mvcc.revisions.restore import JUMP, META_KEY, restored_meta
from coord.protocol.entries import WritesHeader, encode_version, encode_writes
from coord.protocol.ops import Method, Op
from tests.mvcc.rig import ALL, COMPACT, DELETE, PUT, Rig, frame, run

T = 1_800_000_000_000
CFG = [b"cfg/", b"cfg0"]


@pytest.fixture
def rig() -> Rig:
    made = Rig()
    made.apply(encode_version(3))
    return made


def put_at(rig: Rig, *times_ms: int) -> None:
    for time_ms in times_ms:
        rig.apply(encode_writes(WritesHeader(7, 1, 128, time_ms), [frame([0, PUT, None, [b"k", b"v"]])]))


def times_of(rig: Rig) -> list[int]:
    return [rig.machine.times.time_ms(revision) for revision in range(2, rig.machine.revision + 1)]


def history(rig: Rig, *arguments: Any) -> tuple[list[int], int, int]:
    versions, older, compacted = decode(run(past.key_history(rig.machine, *arguments)))
    return [pair[2] for pair, _ in versions], older, compacted


def test_a_second_has_one_span_and_a_clock_that_is_behind_gives_no_time(rig: Rig) -> None:
    put_at(rig, T + 100, T + 900, T - 200, T + 5000, T + 3500, 0, T + 9000)
    assert times_of(rig) == [T + 100] * 3 + [T + 5000, 0, 0, T + 9000]
    found = [rig.machine.times.revisions_at(T + ms, 8) for ms in (0, 3000, 4000, 7000, 9500, 99_000)]
    assert found == [(1, 1), (4, 4), (4, 7), (5, 7), (8, 8), (8, 8)]


def test_a_clock_that_is_ahead_makes_no_revert_go_back_too_far(rig: Rig) -> None:
    ahead = 300_000
    put_at(rig, T, T + 2000 + ahead, T + 10_000, T + 20_000 + ahead, T + 30_000, T + 70_000 + ahead, T + 90_000)
    rig.reload()
    # At T + 60 s, the store had revision 6. The clock that is ahead would make that revision 2.
    assert [rig.machine.times.revisions_at(T + ms, 8) for ms in (1500, 60_000, 99_000)] == [(2, 2), (2, 6), (2, 8)]


def test_a_clock_that_was_far_ahead_does_not_spoil_the_table_for_good(rig: Rig) -> None:
    put_at(rig, T, 2 * T, T + 1000)
    rig.reload()
    put_at(rig, T + 1000 + times.BEHIND_MS_MAX)
    assert times_of(rig) == [T, 0, 0, T + 1000 + times.BEHIND_MS_MAX]


def test_older_cluster_versions_store_no_times(rig: Rig) -> None:
    put_at(rig, T, T + 2000, T)
    rig.write(COMPACT, 3)
    rig.apply(encode_version(2))
    put_at(rig, T + 2000)
    assert rig.rows()["times"] == {}
    assert rig.write(Op.REVERT, *ALL, 5, [[b"k"]]).result == (
        "Unimplemented",
        "coord: this release knows no write with op 27",
    )
    rig.apply(encode_version(3))
    put_at(rig, T + 2000)
    assert times_of(rig) == [0, 0, 0, 0, T + 2000]


def test_times_outlive_a_restore(rig: Rig) -> None:
    put_at(rig, T)
    rig.backend.put_row(Table.META, META_KEY, restored_meta(rig.rows()["meta"][META_KEY], 1, 2 + JUMP))
    machine = StateMachine(rig.backend)
    run(machine.load())
    assert decode(run(past.key_history(machine, b"k"))) == [[[[b"k", 2, 2, 1, 0, b"v"], T]], 0, 2 + JUMP]


@pytest.mark.slow
def test_the_table_is_bounded_compacted_and_the_same_after_restarts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(times, "SPANS_MAX", 9)
    monkeypatch.setattr(times, "_ROW_SPANS", 4)
    randomness = random.Random(1)
    rigs = [Rig(), Rig()]
    now = T
    for one in rigs:
        one.apply(encode_version(3))
    for _ in range(300):
        now += randomness.choice((100, 700, 3000, 400_000))
        time_ms = now + randomness.choice((0, 0, 0, 0, -5000, 10**9))
        compacted = rigs[0].machine.revision - randomness.randrange(8) if randomness.random() < 0.05 else -1
        for one in rigs:
            put_at(one, time_ms)
            one.write(COMPACT, compacted)
        rigs[1].reload()
        spans = list(rigs[0].machine.times)
        assert (spans, rigs[0].rows()) == (list(rigs[1].machine.times), rigs[1].rows())
        assert len(spans) <= 9
        assert all(span.first >= rigs[0].machine.compact_revision for span in spans)
        assert [span.time_ms for span in spans] == sorted({span.time_ms for span in spans})


def test_a_history_has_deletes_pages_and_nothing_that_is_compacted(rig: Rig) -> None:
    for op, *arguments in [
        (PUT, b"k", b"1"),
        (DELETE, b"k"),
        (PUT, b"k", bytes(1 << 20)),
        (PUT, b"x", b""),
        (DELETE, b"k"),
    ]:
        rig.write(op, *arguments)
    assert [history(rig, b"k"), history(rig, b"k", 3), history(rig, b"k", 3, 1)] == [
        ([6, 4], 3, 0),
        ([3, 2], 0, 0),
        ([3], 2, 0),
    ]
    rig.write(COMPACT, 5)
    assert history(rig, b"k") == ([6, 4], 0, 5)
    rig.compact_physically()
    assert history(rig, b"k") == ([6, 4], 0, 5)


def test_a_diff_comes_in_slices_and_pages_and_fails_if_a_compaction_passes_it(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coord.mvcc.slicing.SLICE_WORK", 4)
    for number in range(200):
        rig.put(b"%03d" % number, b"old")
    before = rig.machine.revision
    rig.txn([], [[PUT, [b"007", b"old"]], [PUT, [b"100", b"new"]], [DELETE, [b"199"]], [PUT, [b"z", b""]]])
    start = b"\0"
    pages = []
    while start:
        changes, _, start = decode(run(past.diff(rig.machine, start, b"\0", before)))
        pages.append([(then and then[5], now and now[5]) for then, now in changes])
    assert len(pages) > 2
    assert [one for page in pages for one in page] == [(b"old", b"new"), (b"old", None), (None, b"")]
    next(steps := past.diff(rig.machine, b"\0", b"\0", before))
    rig.write(COMPACT, rig.machine.revision)
    with pytest.raises(Compacted):
        run(steps)


@pytest.mark.parametrize("elsewhere", [0, 9], ids=["few records", "few keys"])
@pytest.mark.parametrize("meanwhile", [(PUT, b"cfg/new", b""), (PUT, b"cfg/3", b""), (DELETE, b"cfg/3")])
def test_a_revert_is_refused_after_any_write_in_its_interval(rig: Rig, meanwhile: Any, elsewhere: int) -> None:
    seen = [rig.put(b"cfg/%d" % number).revision for number in range(4)][-1]
    written = rig.write(*meanwhile).revision
    for _ in range(1 + elsewhere):
        rig.put(b"cfg0")
    changes = [[b"cfg/0"], [b"cfg/1", b"back"]]
    revision = rig.machine.revision
    assert rig.write(Op.REVERT, *CFG, seen, changes)[:2] == (revision, False)
    assert rig.write(Op.REVERT, *CFG, written, changes) == (revision + 1, True, None)
    assert (rig.get(b"cfg/0"), rig.get(b"cfg/1")[5]) == (None, b"back")


def test_a_revert_is_refused_if_a_compaction_may_hide_a_delete(rig: Rig) -> None:
    seen = rig.put(b"cfg/a").revision
    rig.write(DELETE, b"cfg/a")
    rig.write(COMPACT, rig.put(b"x").revision)
    rig.compact_physically()
    assert not rig.write(Op.REVERT, *CFG, seen, [[b"cfg/b", b""]]).ok


@pytest.mark.parametrize("changes", [[[b"other"]], [[b"a"]], [[b"cfg/a"], [b"cfg/a"]], [[]], [[b"cfg/a", 1]], [1]])
def test_a_malformed_revert_is_refused(rig: Rig, changes: list[Any]) -> None:
    assert rig.write(Op.REVERT, *CFG, 1, changes).result[0] == "InvalidArgument"


def test_the_past_needs_permissions_on_its_keys(rig: Rig) -> None:
    for write in (
        *((Op.USER_ADD, name, "") for name in ("root", "ann")),
        (Op.USER_GRANT, "root", "root"),
        (Op.ROLE_ADD, "app"),
        (Op.ROLE_GRANT, "app", 0, *CFG),
        (Op.ROLE_GRANT, "app", 1, b"cfg/a"),
        (Op.USER_GRANT, "ann", "app"),
    ):
        assert rig.write(*write).ok
    assert rig.entry([0, Op.AUTH_ENABLE, None, []], resolved={0: (2, b"k" * 32)})[0].ok
    for code, allowed, denied in (
        (Method.HISTORY, [b"cfg/a", 1], [b"x"]),
        (Method.DIFF, [*CFG, 1], [*ALL, 1]),
        (Op.REVERT, [*CFG, 1, [[b"cfg/a"]]], [*CFG, 1, [[b"cfg/a"], [b"cfg/b"]]]),
        (Op.REVERT, [*CFG, 1, []], [*ALL, 1, [[b"cfg/a"]]]),
    ):
        rig.machine.auth.check("ann", code, allowed)
        with pytest.raises(PermissionDenied):
            rig.machine.auth.check("ann", code, denied)
