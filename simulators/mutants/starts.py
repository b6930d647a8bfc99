"""Each guard of a member's start, removed. A story of the node simulator must find each."""

from __future__ import annotations

from typing import Final

from simulators.mutants.hunt import Mutant, Patch, SeedResult

SEEDS_MAX: Final = 6


def _mutant(name: str, rule: str, story: str, finds: str, old: str, new: str = "", at: str = "startup.start") -> Mutant:
    return Mutant(name, rule, (Patch(f"coord.node.{at}", old, new),), SEEDS_MAX, 1, finds, story)


MUTANTS: Final = (
    _mutant(
        "start although the cluster has stopped",
        "S49",
        "old_pair_boots",
        "a stopped cluster",
        "if self.directory.lineage.stopped:",
        "if False:",
    ),
    _mutant(
        "found a cluster without asking",
        "S1",
        "most_disks_are_lost",
        "an empty member",
        "await self._find_cluster(listen, guard)",
        "pass",
    ),
    _mutant(
        "found a cluster before all have answered",
        "S1",
        "most_disks_are_lost_in_an_outage",
        "an empty member",
        "if self.flags.auto_rejoin:",
        "if False:",
    ),
    _mutant(
        "let the others found a cluster beside this member's backups",
        "S1",
        "all_disks_are_lost_beside_backups",
        "beside the backups",
        "if hello.bootstrap_id and not hello.cluster_id and (why := self.guard.why_not()):",
        "if False:",
        at="startup.auto_rejoin",
    ),
    _mutant(
        "found a cluster beside its own backups",
        "S1",
        "all_disks_are_lost_beside_backups",
        "beside the backups",
        "elif why := why_not_found():",
        "elif False:",
        at="startup.bootstrap",
    ),
    _mutant(
        "remember the members from before a recovery",
        "S1",
        "empty_members_start_first",
        "TooSlowError",
        "forget_old_cluster(self.directory, machine, recovery)",
    ),
    _mutant(
        "start on the data of another member",
        "S1",
        "single_voter_is_cloned",
        "another member",
        "founders(self.directory.path, self.flags, identity, machine, recovery)",
        "self.flags.members",
    ),
    _mutant(
        "start beside another cluster",
        "S1",
        "empty_members_start_first",
        "beside another cluster",
        "await wait_for_free_addresses(node, self._on_addresses_taken)",
    ),
    _mutant(
        "run Raft before the guards have passed",
        "S1",
        "empty_members_start_first",
        "beside another cluster",
        "await self.life_cycle.may_run_raft.wait()",
    ),
    _mutant(
        "let a restored member vote",
        "S1",
        "empty_members_start_first",
        "beside another cluster",
        "RESTORED:    Row(Votes.OFF",
        "RESTORED: Row(Votes.YES",
        at="core.states",
    ),
    _mutant(
        "take clients before the log is applied",
        "S29",
        "power_fails_after_a_write",
        "lacks a write",
        "await node.ready.wait()",
    ),
    _mutant(
        "take clients as soon as Raft runs",
        "S29",
        "power_fails_after_a_write",
        "lacks a write",
        "await self.life_cycle.may_take_clients.wait()",
    ),
    _mutant(
        "take clients without asking for a successor",
        "S49",
        "old_pair_boots",
        "has served, and must not",
        "await node.succession.wait_until_asked()",
    ),
    _mutant(
        "ask for a successor only at the start",
        "S49",
        "old_pair_boots_behind_a_cut",
        "has served, and must not",
        'nursery.start_soon(node.succession.run, name="succession")',
    ),
    _mutant(
        "give a probe one second",
        "S45",
        "single_voter_is_cloned",
        "a clone",
        "0.75 * self.dial_s",
        "0.5 * self.dial_s",
        at="core.timeouts",
    ),
    _mutant(
        "start as the clone of a single voter",
        "S1",
        "single_voter_is_cloned",
        "a clone",
        "is_single_voter=is_single_voter",
        "is_single_voter=False",
    ),
)


def hunt(seed: int, setting: str = "") -> SeedResult:
    """Run one seed of a story."""
    from coord.testing.cluster import innermost
    from simulators.nodes.starts import run_starts

    try:
        report = run_starts(seed, story=setting)
    except Exception as error:
        return SeedResult(0, f"a node failed: {innermost(error)!r}")
    return SeedResult(report.lines, "; ".join(report.found))
