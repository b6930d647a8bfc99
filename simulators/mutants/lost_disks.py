"""Bugs planted in `--auto-rejoin`. The drawn fault or a scenario must find them."""

from __future__ import annotations

from typing import Final

from simulators.mutants.hunt import Mutant, Patch, SeedResult

SEEDS_MAX: Final = 20
_ARRIVAL: Final = "coord.node.startup.auto_rejoin"
_CHANGE: Final = "coord.node.membership.conf_change"

MUTANTS: Final = (
    Mutant(
        "keep the id of a member that has lost its disk",
        "S1",
        (Patch(_CHANGE, "    if not known.incarnation:\n", "    if True:\n"),),
        SEEDS_MAX,
    ),
    Mutant(
        "replace a lost member by a voter",
        "S1",
        (Patch(_CHANGE, "is_learner=True, becomes_voter=becomes_voter)", "is_learner=False)"),),
        SEEDS_MAX,
        finds="counts in a quorum with an empty log",
        setting="a_member_rejoins_on_a_slow_link",
    ),
    Mutant(
        "propose a replacement without a quorum",
        "S1",
        (Patch(_CHANGE, "    if known.id in view.active or 2 * heard <= len(view.voters):\n", "    if False:\n"),),
        SEEDS_MAX,
        finds="although it has its disk",
        setting="one_of_two_members_loses_its_disk_and_gets_it_back",
    ),
    Mutant(
        "found with a majority of empty members",
        "S1",
        (Patch(_ARRIVAL, "if not missing and not", "if 2 * len(missing) < len(flags.members) and not"),),
        SEEDS_MAX,
        setting="two_disks_are_lost_while_the_third_member_is_cut_off",
    ),
    Mutant(
        "found before later members have called",
        "S34",
        (Patch(_ARRIVAL, "trio.current_time() + self.timeouts.listen_s", "0.0"),),
        SEEDS_MAX,
        setting="the_initial_member_of_a_grown_cluster_loses_its_disk",
    ),
)


def hunt(seed: int, setting: str = "") -> SeedResult:
    """Run one seed of a scenario, or without a setting of the simulator with lost disks."""
    from coord.testing.cluster import innermost
    from simulators.nodes.lost_disks import LOSS_SCENARIOS
    from simulators.nodes.scenarios.safety import play
    from simulators.nodes.sim import VACUOUS, run_losses

    try:
        if setting:
            scenario, size = LOSS_SCENARIOS[setting]
            play(scenario, seed, size, auto_rejoin=True)
            return SeedResult(1, "")
        report = run_losses(seed)
    except Exception as error:
        return SeedResult(0, f"a node failed: {innermost(error)!r}")
    return SeedResult(report.lines, next((what for what in report.found if not what.startswith(VACUOUS)), ""))
