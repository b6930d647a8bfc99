"""All planted bugs still fit the source, and those that are quick to find are found. `make mutants` tries all.

`tests/raft/test_mutants.py` does the same for the Raft core.
"""

from __future__ import annotations

import pytest

from simulators.mutants import scripted
from simulators.mutants.hunt import LISTS, ROOT, Mutant, check, find, read_lists, run_in_subprocess

ALL = [mutant for name, mutant in read_lists(LISTS) if name != "simulators.mutants.raft"]
QUICK = {
    "simulators.mutants.successors": ("serve before the other members have answered",),
    "simulators.mutants.nodes": (
        "accept a changed incarnation",
        "acknowledge entries before the sync",
        "accept any hello in a member's name",
        "acknowledge a renewal without clearing its checkpoint",
        "apply an expiry of an earlier term",
        "ignore what the client has seen",
        "let a leader count itself before its own sync",
        "consider only applied checkpoints",
        "remove records by their place in a revision",
        "remove the newest records of a key first",
        "renew a lease without ReadIndex",
        "skip what a snapshot brought",
        "take a message of another sender",
        "trim the overlay before the commit",
    ),
    "simulators.mutants.clients": (
        "never send a renewal to another node",
        "trust a lease until a node reports its end",
        "count a lease from when its renewal was answered",
        "leave suspended time out of a lease deadline",
        "forget that an attempt was not answered",
        "own by what a retried write did once",
        "register no more once the session is lost",
        "resume point runs ahead of delivered events",
        "return before the contender's key is gone",
        "run the other branch where a fence is lost",
        "send a write without its fence",
        "take the refusal of a retry for final",
        "take the end of a wait for the lock",
    ),
    "simulators.mutants.loops": (
        "shield nothing on asyncio",
        "shield nothing for threads",
        "give up a timer by removing the first for threads",
        "reuse the sequence number of a cancelled write",
        "send a single call of a forked child",
        "let a forked child keep the locks of its parent",
    ),
    "simulators.mutants.recipes.lock_calls": (
        "remove the key at the end of an inner block",
        "take an outage for a taken lock",
    ),
    "simulators.mutants.features": (
        "delete the owner's key for a call that was given up",
        "let a watch outlive its permission",
    ),
    "simulators.mutants.isolation": ("keep isolation secret", "close each dial that finds an isolated member"),
    "simulators.mutants.progress": ("be ready by a round that is not applied",),
    "simulators.mutants.slow_disks": ("hand over after one slow write", "begin a new term while votes are synced"),
    "simulators.mutants.recipes.counters": ("add to a bucket that another client has emptied",),
    "simulators.mutants.recipes.deals": ("give a turn without ReadIndex", "keep the waits for items at a new leader"),
    "simulators.mutants.recipes.jobs": ("delete an item after an error",),
    "simulators.mutants.recipes.producers": ("take a used id for a false condition",),
    "simulators.mutants.scripted": (
        "drop the rest of a compare's line",
        "drop a second transaction",
        "keep the last permission of an interval",
        "end a level with one child",
        "trust a watch after a compaction",
        "let a page jump to its full size",
        "give up after a page times out",
    ),
}
FOUND = [
    *((list_name, find(list_name, name)) for list_name, names in QUICK.items() for name in names),
    *read_lists(("simulators.mutants.rollback", "simulators.mutants.lost_disks", "simulators.mutants.entries")),
    *read_lists(
        ("simulators.mutants.starts", "simulators.mutants.recipes.fences", "simulators.mutants.recipes.margins")
    ),
]
IN_CI = dict(FOUND)
"""The last of each list. That shows that its simulator can still fail."""


@pytest.mark.parametrize("mutant", ALL, ids=lambda mutant: mutant.name)
def test_a_planted_bug_fits_the_source(mutant: Mutant) -> None:
    check(mutant)


@pytest.mark.parametrize("mutant", scripted.MUTANTS, ids=lambda mutant: mutant.name)
def test_a_scripted_bug_names_a_test_that_exists(mutant: Mutant) -> None:
    path, _, name = mutant.setting.partition("::")
    assert f"def {name}(" in (ROOT / path).read_text()


def test_a_bug_whose_test_cannot_run_is_no_survivor(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pytest, "main", lambda _: pytest.ExitCode.USAGE_ERROR)
    with pytest.raises(RuntimeError, match="could not run a_test"):
        scripted.hunt(0, "a_test")


@pytest.mark.slow
@pytest.mark.nightly_but(3)
@pytest.mark.parametrize(
    ("list_name", "mutant"),
    [
        pytest.param(name, one, id=one.name, marks=[] if one is IN_CI[name] else pytest.mark.nightly)
        for name, one in FOUND
    ],
)
def test_a_planted_bug_is_found(list_name: str, mutant: Mutant) -> None:
    assert run_in_subprocess(list_name, mutant).failure
