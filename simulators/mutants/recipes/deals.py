"""Bugs in the dealer. The workers of the producers' simulator must find those of queues, and `tallies` the others."""

from __future__ import annotations

from typing import Final

from simulators.mutants.hunt import Mutant, Patch, SeedResult

_WAITS: Final = "beside the free item"


def _mutant(name: str, rule: str, finds: str, module: str, old: str, new: str) -> Mutant:
    return Mutant(name, rule, (Patch(f"coord.node.deals.{module}", old, new),), 30, 0, finds, finds)


MUTANTS: Final = (
    _mutant(
        "keep the waits for items at a new leader",
        "S30",
        _WAITS,
        "waits",
        "= route\n            self.restart()",
        "= route",
    ),
    _mutant(
        "keep the waits for items when a link breaks",
        "S30",
        _WAITS,
        "waits",
        "if member == self._route[1]:",
        "if False:",
    ),
    _mutant(
        "reserve an item forever",
        "recipes",
        _WAITS,
        "queue_table",
        "self._reserved.values()))).ends_at <= now",
        "self._reserved.values()))).ends_at < 0",
    ),
    _mutant(
        "sleep through an item's due time",
        "S50",
        _WAITS,
        "queue_table",
        "if self._clients and len(self._reserved) <",
        "if False and len(self._reserved) <",
    ),
    _mutant(
        "give a turn without ReadIndex",
        "S9",
        "a change saw",
        "dealer",
        "is_serializable=skips_round",
        "is_serializable=True",
    ),
)


def hunt(seed: int, setting: str) -> SeedResult:
    """Run one seed of the simulator whose failures have the text `setting`."""
    from simulators.programs import counter_sim, producer_sim

    if setting == _WAITS:
        plan = producer_sim.short_plan(seed)
        plan.faults = ("move",)
        report = producer_sim.run(seed, plan=plan)
        return SeedResult(report.lines, "\n".join(report.found))
    counting = counter_sim.short_plan(seed)
    counting.programs = counting.tasks = counting.tracks = 1
    counting.seconds = 8.0
    counting.faults = ("pause", "isolate")
    counted = counter_sim.run(seed, plan=counting)
    return SeedResult(counted.lines, "\n".join(counted.found))
