"""Bugs planted in the calls of locks. Each names the check in `checks/lock_uses.py` that must find it."""

from __future__ import annotations

from typing import Final

from attrs import evolve

from simulators.mutants.hunt import Mutant, Patch, SeedResult

_LOCKS: Final = "coord.client.recipes."
_ACQUISITION: Final = _LOCKS + "lock.acquisition"
_POOL: Final = _LOCKS + "lock.session_pool"
_REENTRY: Final = _LOCKS + "lock.reentry"
_RUNNER: Final = "coord.client.recipes.runner"
_REAL_NODES: Final = "real nodes"


def _mutant(name: str, rule: str, patch: Patch, finds: str, on: str = "threads") -> Mutant:
    return Mutant(name, rule, (patch,), seeds_max=60, finds=finds, setting=on)


MUTANTS: Final = (
    _mutant(
        "keep the inner lock as the current one",
        "S27",
        Patch(_LOCKS + "lock.decorator", "_current.reset(token)", "pass"),
        "current_lock() has changed",
    ),
    _mutant(
        "give an inner block all names of the outer",
        "S27",
        Patch(_REENTRY, "outer.contenders if _name_of(one) in names]", "outer.contenders]"),
        "the inner block has",
    ),
    _mutant(
        "remove the key at the end of an inner block",
        "S25",
        Patch(
            _LOCKS + "lock.held",
            "self.scope.leave()\n            return False",
            "self.scope.leave()\n            return await session.keys.delete(self.contender)",
        ),
        "a key is gone",
    ),
    _mutant(
        "let a task wait for itself",
        "S25",
        Patch(_REENTRY, "raise reentry_error(held.name, advice)", "return None"),
        "not refused at once",
    ),
    _mutant(
        "name the holder of a longer name",
        "S25",
        Patch("coord.client.admin.locks", " if lock.name == exact]", "]"),
        "holder() has named",
        on=_REAL_NODES,
    ),
    _mutant(
        "withdraw for a second after a wait",
        "S26",
        Patch(_ACQUISITION, "if is_work else self._overrun_s", "if True else self._overrun_s"),
        "passed its bound",
    ),
    _mutant(
        "go on with a try that all endpoints refuse",
        "S26",
        Patch(_RUNNER, "REFUSED_S: Final = 1.2", "REFUSED_S: Final = 60"),
        "a refused try has passed its bound",
        on="kill",
    ),
    _mutant(
        "take an outage for a taken lock",
        "S26",
        Patch(
            _ACQUISITION, "self._timeout(LockUnreachable, contender.outage", "self._timeout(LockTaken, contender.outage"
        ),
        "without a rival",
    ),
    _mutant(
        "take a holder of this process for an outage",
        "S26",
        Patch(
            _ACQUISITION,
            "not is_leaving:\n            return self._timeout(LockTaken",
            "not is_leaving:\n            return self._timeout(LockUnreachable",
        ),
        "on a healthy cluster",
        on=_REAL_NODES,
    ),
    _mutant(
        "close a client without telling its holders",
        "S24",
        Patch(_POOL, "session.give_up(CLIENT_CLOSED)", "self.keepalive.discard(session)"),
        "a holder does not know",
    ),
    _mutant(
        "leave the locks of a closed client to their leases",
        "S26",
        Patch(_POOL, "nursery.start_soon(session.revoke, session.lease)", "pass"),
        "keeps the next one waiting",
    ),
    _mutant(
        "revoke a lost lease under its blocks",
        "S24",
        Patch(_LOCKS + "lease.holder", "        if self.keys.reservations:\n", "        if False:\n"),
        "a key is gone",
        on="hold back",
    ),
    _mutant(
        "keep the name of a lost acquired lock",
        "S25",
        Patch(_ACQUISITION, "held.session.nursery.start_soon(self._release_lost, held.session)", "pass"),
        "ValueError",
    ),
    _mutant(
        "count a release as a loss",
        "S24",
        Patch(_ACQUISITION, "held.is_released or ", ""),
        "locks_lost is not",
    ),
)


def hunt(seed: int, setting: str) -> SeedResult:
    """Run one seed on real nodes, or on the event loop of the blocking client."""
    from simulators.loops import sim
    from simulators.loops.faults import FAULTS
    from simulators.programs.recipe_sim import run_locks

    plan = sim.Plan.of(seed, "threads")
    if setting in FAULTS:
        # The only node has this fault again and again, so that it meets rare moments.
        plan = evolve(plan, seconds=30.0, nodes=1, programs=3, tasks=1, faults=(setting,), clients_max=10_000)
    try:
        report = run_locks(seed) if setting == _REAL_NODES else sim.run(seed, plan=plan)
    except Exception as error:
        return SeedResult(0, f"a run failed: {error!r}")
    return SeedResult(report.lines, "\n".join(report.found))
