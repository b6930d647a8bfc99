"""Bugs planted in early suspicion (S10), leader notices (S30) and spread reads. Their scenarios must find them."""

from __future__ import annotations

from typing import Final

from simulators.mutants.hunt import Mutant, Patch, SeedResult

SEEDS_MAX: Final = 3


def _mutant(name: str, rule: str, scenario: str, module: str, old: str, new: str) -> Mutant:
    return Mutant(name, rule, (Patch(f"coord.{module}", old, new),), SEEDS_MAX, setting=scenario)


MUTANTS: Final = (
    _mutant(
        "suspect a leader whatever its link has shown",
        "S10",
        "links_are_slow_and_uneven",
        "raft.suspicion",
        "_MARGIN * delay_ticks",
        "0",
    ),
    _mutant(
        "give up a leader on one suspicion",
        "S10",
        "one_follower_misses_the_leader",
        "raft.roles",
        "suspicion.is_confirmed",
        "suspicion.is_raised",
    ),
    _mutant(
        "announce no leader",
        "S30",
        "the_leader_hangs",
        "node.clients.leader_announcer",
        "self._due = list(self._clients)",
        "self._due = []",
    ),
    _mutant(
        "stay at a deposed leader that answers",
        "S30",
        "the_leader_is_cut_off",
        "client.core.client_core",
        "if connection.raft_term < connection.awaited_term:",
        "if connection.probe_deadline != NEVER:",
    ),
    _mutant(
        "let reads wait for a hung follower",
        "S45",
        "a_follower_fails_its_readers",
        "client.core.spreading",
        "if deadline < call.attempt_deadline:",
        "if False:",
    ),
)


def hunt(seed: int, setting: str = "") -> SeedResult:
    """Run one seed of a scenario."""
    from coord.testing.cluster import innermost
    from simulators.nodes.scenarios.failover import FAILOVER_SCENARIOS
    from simulators.nodes.scenarios.safety import play

    try:
        play(FAILOVER_SCENARIOS[setting], seed)
    except Exception as error:
        return SeedResult(0, repr(innermost(error)))
    return SeedResult(1, "")
