"""Bugs planted in the protection against disk rollbacks. Their scenarios must find them."""

from __future__ import annotations

from typing import Final

from simulators.mutants.hunt import Mutant, Patch, SeedResult

SEEDS_MAX: Final = 20

MUTANTS: Final = (
    Mutant(
        "forget a rollback at a restart",
        "S1",
        (
            Patch(
                "coord.store.data_directory",
                "        self.remember_history(self.history.with_former(self.identity.incarnation))\n"
                "        self._change(incarnation=incarnation, join_mode=JoinMode.JOINED)\n",
                "        self.identity = evolve(self.identity, incarnation=incarnation, join_mode=JoinMode.JOINED)\n",
            ),
            # Otherwise, what the others know to be committed would prevent the damage.
            Patch("coord.raft.vote_guard", "        if last < self.committed:\n", "        if False:\n"),
        ),
        SEEDS_MAX,
        setting="a_follower_is_rolled_back_and_its_leader_dies",
    ),
    Mutant(
        "vote with a rolled-back disk",
        "S1",
        (
            Patch(
                "coord.node.eligibility.rejoin",
                "return frozenset(gone | {self.member_id} if self.is_rejoining else gone)",
                "return frozenset(gone)",
            ),
            Patch(
                "coord.node.identity.hello_check",
                "    if evidence is not None and evidence.is_rejoining and",
                "    if False and",
            ),
        ),
        SEEDS_MAX,
        setting="a_follower_is_rolled_back_and_its_leader_dies",
    ),
    Mutant(
        "ignore what others know to be committed",
        "S1",
        (Patch("coord.raft.vote_guard", "        if last < self.committed:\n", "        if False:\n"),),
        SEEDS_MAX,
        setting="a_leader_is_rolled_back_and_its_follower_dies",
    ),
    Mutant(
        "vote before the others are heard",
        "S1",
        (
            Patch(
                "coord.raft.vote_guard",
                "        if state.ticks >= self.until or state.leader_id:\n",
                "        if True:\n",
            ),
        ),
        SEEDS_MAX,
        setting="a_leader_is_rolled_back",
    ),
    Mutant(
        "vote in a term that had a leader",
        "S1",
        (Patch("coord.raft.vote_guard", "return max(term, evidence.last[0], campaigned)", "return 0"),),
        SEEDS_MAX,
        setting="a_leader_is_rolled_back_to_before_its_term",
    ),
    Mutant(
        "take an earlier rejoin for another directory's",
        "S1",
        (
            Patch(
                "coord.node.membership.membership",
                "return has_rolled_back or row.incarnation",
                "return row.incarnation",
            ),
        ),
        SEEDS_MAX,
        setting="a_member_is_rolled_back_to_before_its_rejoin",
    ),
    Mutant(
        "know a member that rejoined twice by its first rejoin",
        "S1",
        (Patch("coord.node.identity.hello_check", " and not _was_published_since(evidence, local):\n", ":\n"),),
        SEEDS_MAX,
        setting="a_leader_rejoined_twice_while_a_member_was_down",
    ),
    Mutant(
        "know a position in the log by its index",
        "S31",
        (
            Patch("coord.node.identity.hello_check", " or (evidence is not None and evidence.last[0] < term)", ""),
            Patch("coord.node.peer_handler", "node.consensus.enqueue(node.raft.restarted, member)", "pass"),
            Patch("coord.raft.follower", "        if state.log.last_term == state.term:\n", "        if True:\n"),
        ),
        SEEDS_MAX,
        setting="a_rollback_restores_uncommitted_entries",
    ),
    Mutant(
        "infer a rollback from a late hello",
        "S32",
        (
            Patch(
                "coord.node.identity.hello_check",
                "is_fresh = is_answered and hello.evidence is not None",
                "is_fresh = True",
            ),
        ),
        SEEDS_MAX,
        setting="a_hello_is_overtaken_and_its_sender_does_not_answer",
    ),
    Mutant(
        "infer a rollback from an answer that a restart has overtaken",
        "S32",
        (Patch("coord.node.identity.hello_check", " and is_overtaken:", " and False:"),),
        SEEDS_MAX,
        setting="the_answer_to_a_probe_is_overtaken_by_a_restart",
    ),
    Mutant(
        "answer a leader before the others are heard",
        "S33",
        (
            Patch(
                "coord.raft.vote_guard",
                "        if not self.is_awaiting_peers:\n",
                "        if not self.is_awaiting_peers or not isinstance(message, VoteRequest):\n",
            ),
        ),
        SEEDS_MAX,
        setting="a_deposed_leader_reaches_a_member_that_lost_the_new_term",
    ),
    Mutant(
        "take a refused connection for an answer",
        "S33",
        (
            Patch(
                "coord.node.eligibility.rejoin",
                "        self.raft.report_unreachable(member)\n",
                "        self.raft.on_evidence(member, RollbackEvidence())\n"
                "        self.raft.report_unreachable(member)\n",
            ),
        ),
        SEEDS_MAX,
        setting="the_intact_member_starts_a_moment_later",
    ),
    Mutant(
        "lead at once as a single voter",
        "S34",
        (
            Patch(
                "coord.node.eligibility.rejoin",
                "await_peers(round(self.options.peer_timeouts.listen_s / self.options.tick_s))",
                "await_peers()",
            ),
        ),
        SEEDS_MAX,
        setting="a_member_is_rolled_back_to_a_single_voter",
    ),
    Mutant(
        "never count a rolled-back member",
        "S35",
        (
            Patch(
                "coord.node.eligibility.rejoin",
                "            self._count_all(counts_rolled_back=True)\n",
                "            pass\n",
            ),
        ),
        SEEDS_MAX,
        setting="two_rollbacks_are_detected_by_different_members",
    ),
    Mutant(
        "wait for a voter that only a rolled-back disk lists",
        "S35",
        (Patch("coord.node.eligibility.rejoin", " or (is_newer and told <= heard)", ""),),
        SEEDS_MAX,
        setting="two_members_are_rolled_back_to_before_a_removal",
    ),
    Mutant(
        "dial a voter only where a rolled-back disk lists it",
        "S35",
        (Patch("coord.node.membership.known_members", " + told.get(other, ())", ""),),
        SEEDS_MAX,
        setting="two_members_are_rolled_back_to_before_a_move",
    ),
    Mutant(
        "dial a voter only where a newer log lists it",
        "S35",
        (
            Patch(
                "coord.node.membership.known_members",
                "row.peer_urls + told.get(other, ())",
                "told.get(other, row.peer_urls)",
            ),
        ),
        SEEDS_MAX,
        setting="a_member_returns_to_the_address_on_two_rolled_back_disks",
    ),
    Mutant(
        "take a member for new whose disk was rolled back to just after its joining",
        "S35",
        (Patch("coord.node.conditions", " or node.publication.has_joined", ""),),
        SEEDS_MAX,
        setting="a_member_returns_to_the_address_on_two_rolled_back_disks",
    ),
    Mutant(
        "never publish the leader's new incarnation",
        "S35",
        (
            Patch(
                "coord.node.eligibility.rejoin",
                "        if self.counts_rolled_back and self.is_rejoining:\n",
                "        if False:\n",
            ),
        ),
        SEEDS_MAX,
        setting="only_a_rolled_back_member_has_the_writes",
    ),
)


def hunt(seed: int, setting: str = "") -> SeedResult:
    """Run one seed of a scenario."""
    from simulators.mutants.nodes import hunt

    return hunt(seed, setting)
