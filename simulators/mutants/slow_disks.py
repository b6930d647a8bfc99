"""Bugs planted in what members do on slow disks (S48, S54). A scenario or a shared fault must find them."""

from __future__ import annotations

from typing import Final

from simulators.checks.progress import LEADER
from simulators.mutants import progress
from simulators.mutants.hunt import Mutant, Patch, SeedResult

SEEDS_MAX: Final = 8
_HANDOVER: Final = "coord.node.handover.disk_handover"
_ELECTION: Final = "coord.raft.election"


def _mutant(name: str, setting: str, patch: Patch, finds: str = "", rule: str = "S48") -> Mutant:
    return Mutant(name, rule, (patch,), SEEDS_MAX, finds=finds, setting=setting)


MUTANTS: Final = (
    _mutant(
        "hand over after one slow write",
        "all disks slow",
        Patch(_HANDOVER, "if log_s >= stuck_s and self._syncs >= _SYNCS_MIN:", "if log_s >= options.election_s:"),
        LEADER.text,
    ),
    _mutant(
        "take one sync of the others for evidence",
        "all_disks_stall_just_after_the_followers_sync",
        Patch(_HANDOVER, "_SYNCS_MIN: Final = 4", "_SYNCS_MIN: Final = 1"),
    ),
    _mutant(
        "give the others nothing to sync",
        "only_the_leaders_disk_is_slow",
        Patch(_HANDOVER, "            self._probe()\n", "            pass\n"),
    ),
    _mutant(
        "begin a new term while votes are synced",
        "the_leader_is_lost_while_disks_are_slow",
        Patch(_ELECTION, "if not self.awaits(self._expected & linked):", "if True:"),
    ),
    _mutant(
        "checkpoint a lease while the log is stalled",
        "a_holder_renews_late",
        Patch("coord.node.leases.lessor", "not self.commits.confirm()", "False"),
        rule="S54",
    ),
    _mutant(
        "take a commit from before the stall for evidence",
        "each_member_has_a_holder",
        Patch("coord.node.storage.disk_health", "persisted_index, self._committed_when_stuck", "persisted_index, 0"),
        rule="S54",
    ),
)


def hunt(seed: int, setting: str) -> SeedResult:
    """Run one seed of the scenario or the lasting fault that `setting` names."""
    from coord.testing.cluster import innermost
    from simulators.nodes.scenarios.safety import play
    from simulators.nodes.scenarios.slow_disks import SLOW_DISK_SCENARIOS
    from simulators.nodes.scenarios.stalls import STALL_SCENARIOS

    scenarios = SLOW_DISK_SCENARIOS | STALL_SCENARIOS
    if setting not in scenarios:
        return progress.hunt(seed, setting)
    try:
        play(scenarios[setting], seed)
    except Exception as error:
        return SeedResult(0, repr(innermost(error)))
    return SeedResult(1, "")
