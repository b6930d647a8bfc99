"""Bugs in `once`, claims and partitions."""

from __future__ import annotations

from typing import Final

from simulators.mutants.hunt import Mutant, Patch, SeedResult


def _mutant(name: str, finds: str, module: str, old: str, new: str) -> Mutant:
    return Mutant(name, "recipes", (Patch(f"coord.client.recipes.{module}", old, new),), 12, 1, finds)


MUTANTS: Final = (
    _mutant(
        "read a job's mark only before its lock",
        "after its recorded success",
        "once.steps",
        "if not is_void:",
        "if not is_void and not self.create_revision:",
    ),
    _mutant(
        "take a run that began for a success", "nobody finished", "once.steps", " and last.status == SUCCEEDED", ""
    ),
    _mutant(
        "repeat a run in spite of at_most_once",
        "began 2 times",
        "once.steps",
        "None and self.job.at_most_once",
        "None and False",
    ),
    _mutant("delete an item after an error", "is lost", "queue.claim", "if error is None:", "if True:"),
    Mutant(
        "claim an item that has an owner",
        "recipes",
        (
            Patch(
                "coord.client.recipes.queue.head",
                "for kv in owners.kvs if kv.lease}\n    found",
                "for kv in ()}\n    found",
            ),
            Patch("coord.client.recipes.queue.head", " or prefix + item.owner in owned", ""),
            Patch("coord.client.recipes.queue.claim", ", create_revision(prefix + item.owner) == 0]", "]"),
        ),
        12,
        1,
        "owns item",
    ),
    _mutant(
        "free a partition before its work has ended",
        "still works on it",
        "partitions.aio",
        "owned.pop(one).end(MOVED)",
        "owned[one].end(MOVED); await run(driver, worker.give_up(owned.pop(one)))",
    ),
    _mutant(
        "keep more partitions than the share",
        "the shares are",
        "partitions.steps",
        "[: share.counts[self.lease_deadline.lease]]",
        "",
    ),
)


def hunt(seed: int) -> SeedResult:
    """Run one seed."""
    from simulators.programs.job_sim import run

    report = run(seed)
    return SeedResult(report.lines, "\n".join(report.found))
