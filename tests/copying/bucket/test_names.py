"""Which backup of a folder is read, which ones `--keep` removes, and which raise the revision."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from itertools import combinations, product

import pytest

from coord.command_base.errors import CommandError
from coord.copying.bucket.names import (
    backups_among,
    check_one_cluster_saves,
    highest,
    name_for,
    newest,
    rivals,
    surplus,
)
from coord.protocol.cluster_ids import restored_id
from coord.store.snapshot.backup_files import revision_in_name

OURS = 0x7000_0000_0000_0001
RESTORED = restored_id(OURS, 5)
FOREIGN = 0x1000_0000_0000_0002
OF_NODE = f"coord-{OURS:016x}-n1-20270102T000000Z-7.snapshot"


def name(cluster_id: int, day: int, revision: int = 5) -> str:
    return name_for(cluster_id, revision, datetime(2027, 1, day, tzinfo=UTC))


def test_the_newest_goes_by_time_and_not_by_id_or_revision() -> None:
    names = [name(RESTORED, 1, 900), name(OURS, 3, 10), name(OURS, 2, 99), "z.snapshot"]
    assert newest(backups_among(names), "s3://b/").name == name(OURS, 3, 10)
    assert newest(backups_among([name(OURS, 1), OF_NODE]), "s3://b/").name == OF_NODE


def saves(history: str) -> list[str]:
    """Return a name for each word. `o4` is of the original cluster at hour 4, and `r9` of a restored one at hour 9."""
    start = datetime(2027, 1, 1, tzinfo=UTC)
    return [
        name_for(OURS if word[0] == "o" else RESTORED, 5, start + timedelta(hours=int(word[1:])))
        for word in history.split()
    ]


@pytest.mark.parametrize(
    ("history", "choices"),
    [
        pytest.param("o4 r9 o28 r33", "r33 o28", id="a drill has a timer"),
        pytest.param("o4 r5 o28 r29 r53 r77", "r77 o28", id="the drill's timer has outlived the cluster"),
        pytest.param("o4 r9 r28 o54", "o54 r28", id="old hosts have returned"),
    ],
)
def test_nobody_chooses_between_clusters_that_ran_side_by_side(history: str, choices: str) -> None:
    with pytest.raises(CommandError, match="2 related clusters that ran side by side") as refusal:
        check_one_cluster_saves(backups_among(saves(history)), "s3://b/")
    assert refusal.value.hint.endswith("are " + ", ".join(f"s3://b/{one}" for one in saves(choices)))


@pytest.mark.parametrize(
    ("history", "named"),
    [
        pytest.param("o4 o28 r29", "o28", id="just restored"),
        pytest.param("o4 r5 r30", "o4", id="the daily backup is only just due"),
        pytest.param("o4 r5 r31", "", id="the original has missed it"),
        pytest.param("o4 r9 r25 o28 o52", "", id="the drill is over"),
        pytest.param("o4 o28", "", id="never restored"),
    ],
)
def test_a_cluster_that_may_have_stopped_is_at_most_named(history: str, named: str) -> None:
    backups = backups_among(saves(history))
    check_one_cluster_saves(backups, "s3://b/")
    assert [one.name for one in rivals(backups)] == saves(named)


def test_nobody_chooses_between_unrelated_clusters() -> None:
    names = [name(OURS, 1), name(RESTORED, 2), name(FOREIGN, 3)]
    with pytest.raises(CommandError, match="2 unrelated clusters") as refusal:
        newest(backups_among(names), "s3://b/")
    assert refusal.value.hint == f"the newest backups of these clusters are s3://b/{names[2]}, s3://b/{names[1]}"


def test_keep_removes_only_what_save_has_named_for_this_cluster() -> None:
    own = [name(OURS, day) for day in (3, 4, 5)]
    near = [f"{own[0]}.gz", f"old-{own[0]}", f"below/{own[0]}", own[0].replace("0103T", "0199T")]
    backups = backups_among([*own, *near, OF_NODE, name(RESTORED, 1), name(FOREIGN, 1)])
    assert [surplus(backups, own[2], keep) for keep in (1, 2, 3, 4)] == [own[:2], own[:1], [], []]


def test_the_new_backup_stays_if_the_clock_is_behind() -> None:
    own = [name(OURS, day) for day in (3, 4, 5)]
    assert [surplus(backups_among(own), own[0], keep) for keep in (1, 2)] == [[own[1]], []]


@pytest.mark.parametrize(("keep", "ahead"), list(product((1, 2, 3, 5), (0, 1, 5))))
def test_hosts_that_prune_at_once_leave_enough_and_a_new_backup(keep: int, ahead: int) -> None:
    """Each host may have seen any of the others' backups. `ahead` names come from a clock that was wrong."""
    old = {name(OURS, day) for day in (1, 2, 3, *range(20, 20 + ahead))}
    new = [name_for(OURS, 9, datetime(2027, 1, 9, tzinfo=UTC) + timedelta(minutes=skew)) for skew in (-15, 0, 15)]
    removed = {
        gone
        for saved in new
        for count in range(len(new) + 1)
        for seen in combinations(new, count)
        for gone in surplus(backups_among({*old, *seen}), saved, keep)
    }
    everything = sorted({*old, *new})
    assert set(everything) - removed == {*everything[-keep:], new[-1]}


def test_two_saves_at_once_do_not_remove_each_other() -> None:
    own = [name(OURS, day) for day in (3, 4)]
    assert [surplus(backups_among(own), saved, 1) for saved in own] == [[], [own[0]]]


def test_only_names_of_the_same_family_raise_the_revision() -> None:
    names = [name(OURS, 1), name(RESTORED, 2, 900), name(FOREIGN, 3, 9_000), name(OURS, 4, 2**60)]
    found = [highest(backups_among(names), restored) for restored in (names[0], "by-hand.snapshot")]
    assert [one and one.revision for one in found] == [900, 9_000]


def test_a_name_also_counts_in_a_directory() -> None:
    assert revision_in_name(name(OURS, 1, 77)) == 77
