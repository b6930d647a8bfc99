"""Bugs planted in the choice between a cluster and its successor. A story of the node simulator must find each."""

from __future__ import annotations

from typing import Final

from simulators.mutants.hunt import Mutant, Patch, SeedResult

SEEDS_MAX: Final = 30
_ACTOR: Final = "coord.node.successors.succession"
_RULE: Final = "coord.node.successors.succession_rule"

MUTANTS: Final = (
    Mutant(
        "serve before the other members have answered",
        "S49",
        (Patch(_ACTOR, "        await self.ask(until=lambda: self._own().served is not None)\n", ""),),
        SEEDS_MAX,
        first_seed=4,
        finds="has served, and must not",
        setting="old_members_return",
    ),
    Mutant(
        "learn nothing from a stopped fellow member",
        "S49",
        (Patch(_RULE, "news = other.replacements if is_at_member else ()", "news = ()"),),
        SEEDS_MAX,
        first_seed=3,
        setting="old_members_return",
    ),
    Mutant(
        "forget the quorum's service at a restart",
        "S49",
        (Patch(_ACTOR, "hello.cluster_id and status.served is not None:", "hello.cluster_id and False:"),),
        SEEDS_MAX,
        first_seed=3,
        finds="a recovery was a mistake",
        setting="recovery_by_mistake",
    ),
    Mutant(
        "overlook a break of the old quorum",
        "S49",
        (Patch(_RULE, "begin if later_begin - end <= break_ms else later_begin", "begin"),),
        SEEDS_MAX,
        finds="the old quorum was lost for a while",
        setting="break_behind_a_cut",
    ),
    Mutant(
        "let a drill ask production",
        "S49",
        (Patch(_ACTOR, "self._predecessors() if has_met for", "self._predecessors() for"),),
        SEEDS_MAX,
        setting="drill",
    ),
    Mutant(
        "let a used successor yield",
        "S49",
        (Patch("coord.node.successors.own_cluster", "if self._is_use(*read_entry(index, data)):", "if False:"),),
        SEEDS_MAX,
        first_seed=14,
        setting="first_write_at_the_meeting",
    ),
    Mutant(
        "resume without a floor",
        "S55",
        (Patch(_ACTOR, "floor_of(self.cluster_id(), replacements) if replacements else 0", "0"),),
        SEEDS_MAX,
        finds="the tokens have fallen",
        setting="old_members_return",
    ),
    Mutant(
        "keep the contenders through a resume",
        "S55",
        (Patch("coord.mvcc.machine", "if any((yield from self.locks.of_lease(lease, budget))):", "if False:"),),
        SEEDS_MAX,
        finds="a contender has kept",
        setting="series",
    ),
    Mutant(
        "take a late hello for a copy",
        "S1",
        (Patch("coord.node.peers.links", " if one.boot >= local.boot]", "]"),),
        SEEDS_MAX,
        finds="a late hello",
        setting="late_hellos",
    ),
)


def hunt(seed: int, setting: str = "") -> SeedResult:
    """Run one seed of a story."""
    from coord.testing.cluster import innermost
    from simulators.nodes.successors import run_successors

    try:
        report = run_successors(seed, story=setting)
    except Exception as error:
        return SeedResult(0, f"a node failed: {innermost(error)!r}")
    return SeedResult(report.lines, next(iter(report.found), ""))
