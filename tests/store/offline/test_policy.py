"""S55: the revision that each kind of restore or recovery chooses, and when it warns."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from coord.cli.main import main
from coord.disk import ReadOnlyDisk
from coord.errors import NodeError
from coord.mvcc.revisions.restore import JUMP
from coord.mvcc.revisions.revision_floor import SHORT
from coord.store.offline.policy import BUMPED_REVISION_MAX, BY_HAND, ETCD_RUNBOOK, INIT_FROM, RECOVER_HOST, Policy
from coord.store.offline.reader import open_member
from tests.store.offline.directories import make_directory
from tests.store.offline.test_restore import make_snapshot

NOW_S = 1_800_000_000
FLOOR = (NOW_S - 1_767_225_600) * 10**5


@pytest.mark.parametrize(
    ("policy", "old", "now_s", "revision", "warning"),
    [
        (BY_HAND, 7, NOW_S, FLOOR, ""),
        (RECOVER_HOST, 7, NOW_S, FLOOR, ""),
        (INIT_FROM, FLOOR - 1, NOW_S, FLOOR, ""),
        (BY_HAND, FLOOR, NOW_S, FLOOR + JUMP, "Check the clock"),
        (INIT_FROM, 7, 0, 7 + 4 * JUMP, "Check the clock"),
        (BY_HAND, 10**14, NOW_S, NOW_S * 10**6, "like the revision of the data"),
        (ETCD_RUNBOOK, 7, NOW_S, 7 + JUMP, ""),
        (ETCD_RUNBOOK, 7, 0, 7 + JUMP, ""),
        (Policy(bump=8 * JUMP), 7, NOW_S, FLOOR, ""),
        (Policy(bump=JUMP), FLOOR - JUMP, NOW_S, FLOOR, ""),
        (Policy(bump=3 * JUMP), FLOOR - JUMP, NOW_S, FLOOR + 2 * JUMP, " 20000 s ahead"),
        (Policy(found=FLOOR - 1), 7, NOW_S, FLOOR, ""),
        (Policy(found=FLOOR + 5, found_in="there"), 7, NOW_S, FLOOR + 5 + JUMP, "revision of there"),
        (Policy(found=10**14, found_in="there"), 7, NOW_S, NOW_S * 10**6, "like the revision of there"),
        (Policy(has_long_revisions=True), 7, NOW_S, NOW_S * 10**6, "pass --long-revisions"),
    ],
)
def test_the_revision_and_its_warning(policy: Policy, old: int, now_s: int, revision: int, warning: str) -> None:
    assert policy.revision_after(old, now_s) == revision
    assert [warning in text for text in policy.revision_warnings(old, now_s)] == ([True] if warning else [])


def test_a_revision_beyond_every_clock_gets_both_warnings() -> None:
    assert BY_HAND.revision_after(2**60, NOW_S) == 2**60 + JUMP
    is_long, is_ahead = BY_HAND.revision_warnings(2**60, NOW_S)
    assert "pass --long-revisions" in is_long
    assert "Check the clock" in is_ahead


def test_no_bump_leads_to_revisions_that_floats_round() -> None:
    policy = Policy(bump=BUMPED_REVISION_MAX - FLOOR)
    assert policy.revision_after(FLOOR, NOW_S) < 2**53
    with pytest.raises(NodeError, match="use a smaller value"):
        policy.revision_after(FLOOR + 1, NOW_S)


@pytest.mark.slow
def test_each_command_begins_at_its_own_time(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    file, _ = make_snapshot(tmp_path)
    make_directory(tmp_path / "1")
    restore = ["snapshot", "restore", str(file)]
    for number, words in enumerate((restore, ["recover", "--yes", "--force"], restore)):
        path = tmp_path / str(number)
        began_s = time.time()
        assert main([*words, f"--data-dir={path}"]) == 0
        with open_member(ReadOnlyDisk(), path) as stored:
            assert SHORT.floor(began_s) < stored.machine.revision < SHORT.floor(time.time())
            assert f"The revision is now {stored.machine.revision}." in capfd.readouterr().out
