"""Bugs that show only while a partial fault lasts. Most give no wrong answer, but none at all."""

from __future__ import annotations

from typing import Final

from simulators.checks.progress import LEASE, LOCK, READ, SESSION, WATCH
from simulators.mutants.hunt import Mutant, Patch, SeedResult

SEEDS_MAX: Final = 8
_READINESS: Final = "coord.node.reads.readiness"
_WAITS: Final = "coord.node.locks.waits"


def _mutant(name: str, rule: str, fault: str, finds: str, *patches: Patch) -> Mutant:
    return Mutant(name, rule, patches, SEEDS_MAX, finds=finds, setting=fault)


MUTANTS: Final = (
    _mutant(
        "be ready by a round that is not applied",
        "S43",
        "nearly full disk",
        READ.text,
        Patch(_READINESS, "self._lag.confirmed_index = index", "pass"),
    ),
    _mutant(
        "keep the watches of a member that is not current",
        "S43",
        "hung disk",
        WATCH.text,
        Patch(_READINESS, " or self._lag.lag_s > self._lag.lag_s_max or self._is_log_stuck", ""),
    ),
    _mutant(
        "give a round up after half a second",
        "S45",
        "long round trips",
        SESSION.text,
        Patch(
            "coord.node.reads.reader",
            "        if now < self._next_expiry:\n",
            "        self.lost([one for one, (at, _) in self._rounds.items() if now - at > 0.5])\n"
            "        if now < self._next_expiry:\n",
        ),
    ),
    _mutant(
        "dial no second connection to a single endpoint",
        "S45",
        "dropped flows",
        SESSION.text,
        Patch(
            "coord.client.connection.reconnect",
            "                if not driver.needs_connection:\n",
            "                is_single = len(driver.core.rotation.targets) == 1\n"
            "                if not driver.needs_connection or (is_single and driver.is_connected):\n",
        ),
    ),
    _mutant(
        "give up a lock at the quota",
        "S45",
        "store at its quota",
        LOCK.text,
        Patch("coord.client.core.retry", "error.kind in TRANSIENT_LIMITS", "False"),
    ),
    _mutant(
        "checkpoint no lease before half its TTL",
        "S23",
        "leader changes",
        LEASE.text,
        Patch("coord.node.leases.lessor", "elif led_s < wait_s and", "elif False and"),
    ),
    _mutant(
        "scan all keys below a lock again after each entry",
        "S47",
        "bulk writes",
        LOCK.text,
        Patch(_WAITS, "        if rivals.counted is Counted.KEYS:\n", "        if True:\n"),
        Patch(_WAITS, "        if rivals.counted is not Counted.KEYS:\n", "        if False:\n"),
        Patch(_WAITS, "        if applied.auth_changed:\n", "        self.restart()\n        if False:\n"),
    ),
)


def hunt(seed: int, setting: str) -> SeedResult:
    """Run one seed with the lasting fault that `setting` names, and no features or other faults."""
    from simulators.nodes.plan import Plan
    from simulators.nodes.sim import run

    plan = Plan.degraded(seed, setting)
    plan.size = 3
    plan.features = ()
    plan.faults = ()
    plan.slice_s = 0.005
    report = run(seed, plan=plan)
    return SeedResult(report.lines, "\n".join(report.found))
