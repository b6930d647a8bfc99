"""Bugs in the record of a run that has lost its session."""

from __future__ import annotations

from typing import Final

from simulators.mutants.hunt import Mutant, Patch, SeedResult


def _mutant(name: str, finds: str, module: str, old: str, new: str) -> Mutant:
    return Mutant(name, "recipes", (Patch(f"coord.client.recipes.{module}", old, new),), 150, 1, finds)


MUTANTS: Final = (
    _mutant(
        "record a run across a restore",
        "across a restore",
        "jobs.caller",
        "now.cluster_id != began.cluster_id",
        "False",
    ),
    _mutant(
        "record a run that has missed a fenced write",
        "was not complete",
        "jobs.run",
        " and next(self._sent) == next(self._acknowledged)",
        "",
    ),
    _mutant("record a run that knew of its loss", "was not complete", "jobs.run", "not is_told and ", ""),
    _mutant("record a run although a later one has begun", "late", "jobs.caller", "[*is_last, lock]", "[]"),
)


def hunt(seed: int, setting: str = "") -> SeedResult:
    """Run one seed."""
    from simulators.programs.supervisor_sim import run

    report = run(seed)
    return SeedResult(report.lines, "\n".join(report.found))
