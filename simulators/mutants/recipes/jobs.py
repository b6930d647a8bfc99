"""Bugs in `once`, claims and partitions."""

from __future__ import annotations

from typing import Final

from simulators.mutants.hunt import Mutant, Patch, SeedResult

_SHORT: Final = "short"
"""Any setting shortens the plan. This one names no feature of the operator."""


def _mutant(name: str, finds: str, module: str, old: str, new: str, rule: str = "recipes", setting: str = "") -> Mutant:
    return Mutant(name, rule, (Patch(f"coord.client.recipes.{module}", old, new),), 12, 1, finds, setting)


MUTANTS: Final = (
    _mutant(
        "read a job's mark only before its lock",
        "after its recorded success",
        "jobs.caller",
        "SUCCEEDED and not is_void",
        "SUCCEEDED and not is_void and not self.create_revision",
    ),
    _mutant(
        "take a run that began for a success",
        "nobody finished",
        "jobs.caller",
        "return last.status == SUCCEEDED and",
        "return",
    ),
    _mutant(
        "repeat a run in spite of at_most_once",
        "began 2 times",
        "jobs.caller",
        "None and self.job.at_most_once",
        "None and False",
    ),
    _mutant("delete an item after an error", "is lost", "queue.claim", "if error is None:", "if True:", setting=_SHORT),
    Mutant(
        "claim an item that has an owner",
        "recipes",
        (
            Patch("coord.node.deals.ready_items", "if owner := self._owners.get(state[MOD]):", "if owner := None:"),
            Patch("coord.node.deals.ready_items", "if blocker := self._blocker_of(found):", "if blocker := None:"),
            Patch("coord.node.deals.queue_table", "if self._serve_stale(caller, found.owner):", "if False:"),
            Patch("coord.client.recipes.queue.claim", ", create_revision(prefix + item.owner) == 0]", "]"),
        ),
        12,
        1,
        "owns item",
        _SHORT,
    ),
    _mutant(
        "free a partition before its work has ended",
        "still works on it",
        "partitions",
        "owned.pop(one).ask_to_stop(MOVED)",
        "owned[one].ask_to_stop(MOVED); await run(driver, worker.give_up(owned.pop(one).contender))",
    ),
    _mutant(
        "keep more partitions than the share",
        "the shares are",
        "partitions",
        "[: share.counts[self.lease_deadline.lease]]",
        "",
    ),
    _mutant(
        "take a missing mark for a period without a run",
        "after its recorded success",
        "jobs.caller",
        "if not has_mark and (",
        "if False and (",
        "S50",
    ),
    _mutant(
        "time a delay by the host's own clock",
        "before its delay was over",
        "queue.memory",
        ".now_ms / 1000",
        ".now_ms and self.unix_time()",
        "S50",
    ),
    _mutant(
        "take a copy without a lease for an owner",
        "the shares are",
        "partitions",
        "for kv in owners if kv.lease}",
        "for kv in owners}",
        "S51",
        "copy of owners",
    ),
    Mutant(
        "name an owner's key after the write, not the item",
        "S51",
        (
            Patch(
                "coord.client.recipes.queue.deal",
                "HELD_OWNER + self.record.first_id.encode()",
                "HELD_OWNER + b'%x' % self.kv.mod_revision",
            ),
        ),
        12,
        1,
        "owns item",
        "revert, import, with queues and jobs",
    ),
    Mutant(
        "refuse the claims of a full store",
        "S16",
        (
            Patch(
                "coord.mvcc.writes.admission", "if op == _TXN:\n        return guard", "if False:\n        return guard"
            ),
        ),
        12,
        1,
        "is left",
        "full store",
    ),
)


def hunt(seed: int, setting: str = "") -> SeedResult:
    """Run one seed, with the operator's features that `setting` names."""
    from simulators.programs.job_sim import run
    from simulators.programs.recipe_sim import Plan

    plan = Plan.of(seed)
    if setting:
        plan.programs = 3
        plan.seconds = 10.0
        plan.faults = ("move",)
    report = run(seed, plan=plan, features=tuple(setting.split(", ")))
    return SeedResult(report.lines, "\n".join(report.found))
