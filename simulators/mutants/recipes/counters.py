"""Bugs planted in `increment`, `put_if_absent`, `update_together`, `rate_limit` and views."""

from __future__ import annotations

from typing import Final

from simulators.mutants.hunt import Mutant, Patch, SeedResult


def _mutant(name: str, rule: str, module: str, right: str, wrong: str) -> Mutant:
    return Mutant(name, rule, (Patch(module, right, wrong),), 40)


MUTANTS: Final = (
    _mutant(
        "give out the numbers of a write in doubt",
        "S19",
        "coord.client.updates.increments",
        "        turn.tries += 1\n        try:",
        "        for increment in self.sharing:\n"
        "            increment.outcome = int(value)\n"
        "        turn.tries += 1\n"
        "        try:",
    ),
    _mutant(
        "call a shared write refused when its caller times out",
        "S19",
        "coord.client.updates.batches",
        "share.may_be_applied = True",
        "share.may_be_applied = False",
    ),
    _mutant(
        "fall back to a compare-and-set after an add in doubt",
        "S19",
        "coord.client.updates.increments",
        "        except OutOfRange:",
        "        except (OutOfRange, OutcomeUnknown):",
    ),
    _mutant(
        "let an add create a counter that should have a lease",
        "S19",
        "coord.client.updates.increments",
        "total, self.ttl is not None, self.fences",
        "total, False, self.fences",
    ),
    _mutant(
        "revoke the lease of a put in doubt",
        "S19",
        "coord.client.methods",
        "if not isinstance(error, OutcomeUnknown | AnswerGone):",
        "if True:",
    ),
    _mutant(
        "trust the read of put_if_absent",
        "S19",
        "coord.client.methods",
        "        return response.succeeded\n",
        "        return True\n",
    ),
    _mutant(
        "compare only the keys that update_together changes",
        "S19",
        "coord.client.updates.together",
        "for key, old in self._seen.items()]",
        "for key, old in self._seen.items() if key in self._changed]",
    ),
    _mutant(
        "take a failed update_together whose answer is gone for a success",
        "S18",
        "coord.client.methods",
        "error.details[0], error.details[1], None",
        "error.details[0], True, None",
    ),
    _mutant(
        "sweep a bucket that is not full yet",
        "S50",
        "coord.client.updates.bucket_requests",
        "if buckets.is_full(kv.value, now_ns)",
        "if buckets.full_at_ns(kv.value)",
    ),
    _mutant(
        "add to a bucket that another client has emptied",
        "S50",
        "coord.client.updates.bucket_requests",
        "text_of(one.latest_ns)",
        "text_of(2 * one.latest_ns)",
    ),
    _mutant(
        "keep the keys of a view that were deleted in a gap",
        "S30",
        "coord.client.recipes.view",
        "sorted(self.values.keys() - cache.kvs.keys())",
        "()",
    ),
    _mutant(
        "end a refresh before the view has the cluster's revision",
        "S30",
        "coord.client.recipes.cache.range_cache",
        "return self._state.revision >= revision",
        "return True",
    ),
)


def hunt(seed: int) -> SeedResult:
    """Run one seed of the simulator of counters."""
    from simulators.programs.counter_sim import run, short_plan
    from simulators.programs.exactly_once_sim import VACUOUS

    try:
        report = run(seed, plan=short_plan(seed))
    except Exception as error:
        return SeedResult(0, f"a run failed: {error!r}")
    found = [what for what in report.found if not what.startswith(VACUOUS)]
    return SeedResult(report.lines, found[0] if found else "")
