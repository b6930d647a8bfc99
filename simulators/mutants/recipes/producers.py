"""Bugs in a queue's put with `when` and `then`, and in the ids of items."""

from __future__ import annotations

from typing import Final

from simulators.mutants.hunt import Mutant, Patch, SeedResult


def _mutant(name: str, finds: str, old: str, new: str, module: str = "put") -> Mutant:
    return Mutant(name, "recipes", (Patch(f"coord.client.recipes.queue.{module}", old, new),), 30, 0, finds)


MUTANTS: Final = (
    _mutant("put an item whatever its condition", "has the orders", "unused + when", "unused"),
    _mutant("put an item without its fences", "an effect of fence", "request, fences, ", "request, None, "),
    _mutant(
        "write a put's `then` after its item",
        "not written together",
        "answer = yield from ask_once(requests.fenced(request, fences, may_guard=not (when or then)))",
        "answer = yield from ask_once(requests.txn(unused + when, writes, orelse, fence=fences))\n"
        "            if answer.succeeded:\n"
        "                yield from ask_once(requests.txn([], then, []))",
    ),
    _mutant("put again after an answer that is gone", "was told False", "if error.details[1]:", "if False:"),
    _mutant("take a used id for a false condition", "its condition held", "op.txn(when=unused)", "op.txn()"),
    _mutant("trust that an id is still free", "two items have one id", "[*unchanged, ", "["),
    _mutant(
        "remove an item that was just taken",
        "kept no item from the workers",
        "[mod_revision(item.key) == item.mod_revision], deletes",
        "[], deletes",
        "names",
    ),
    _mutant(
        "look again after a removal", "items were lost", "            return True", "            continue", "names"
    ),
    _mutant(
        "take a name that 2.0 has left for an item",
        "its id was free",
        "in (Place.FREE, Place.RUNNING):",
        "in (Place.FREE, Place.RUNNING) or one.name:",
        "names",
    ),
)


def hunt(seed: int) -> SeedResult:
    """Run one seed."""
    from simulators.programs.producer_sim import run, short_plan

    report = run(seed, plan=short_plan(seed))
    return SeedResult(report.lines, "\n".join(report.found))
