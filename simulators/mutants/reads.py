"""Bugs planted in the renewal of leases (S22) and in readiness (S41, S44). Their scenarios must find them."""

from __future__ import annotations

from typing import Final

from simulators.mutants.hunt import Mutant, Patch, SeedResult

SEEDS_MAX: Final = 3


def _mutant(name: str, rule: str, scenario: str, module: str, old: str, new: str) -> Mutant:
    return Mutant(name, rule, (Patch(f"coord.node.{module}", old, new),), SEEDS_MAX, setting=scenario)


MUTANTS: Final = (
    _mutant(
        "add all stalls to a lease",
        "S22",
        "all_members_are_starved",
        "leases.lessor",
        "min(self.total_s - since, longest_s + ttl_s)",
        "self.total_s - since",
    ),
    _mutant(
        "renew a lease whose revoke is committed",
        "S22",
        "a_revoke_is_committed_but_not_applied",
        "leases.lookahead",
        "not in effects] if effects else leases",
        "not in effects] if False else leases",
    ),
    _mutant(
        "let renewals wait for apply",
        "S22",
        "a_revoke_is_committed_but_not_applied",
        "leases.lookahead",
        "        if not self.lessor.led_term:\n",
        "        if True:\n",
    ),
    _mutant(
        "be ready by heartbeats alone",
        "S41",
        "a_member_receives_but_cannot_send",
        "reads.readiness",
        "if self.clock() - self._confirmed_at > 2 * self._round_interval_s:",
        "if False:",
    ),
    _mutant(
        "keep watches by heartbeats alone",
        "S41",
        "a_member_receives_but_cannot_send",
        "reads.readiness",
        "            if self.life_cycle.sends_clients_away():\n",
        "            if False:\n",
    ),
    _mutant(
        "serve clients during a replay",
        "S44",
        "a_member_joins_over_narrow_links",
        "eligibility.replay",
        "self.env.directory.is_replaying()",
        "False",
    ),
)


def hunt(seed: int, setting: str = "") -> SeedResult:
    """Run one seed of a scenario."""
    from coord.testing.cluster import innermost
    from simulators.nodes.scenarios.reads import READ_SCENARIOS
    from simulators.nodes.scenarios.safety import play

    try:
        play(READ_SCENARIOS[setting], seed)
    except Exception as error:
        return SeedResult(0, repr(innermost(error)))
    return SeedResult(1, "")
