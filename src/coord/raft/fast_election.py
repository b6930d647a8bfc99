"""Fast elections: campaigns that do not wait for the election timeout (S10).

They start when the leader's process has died, when a quorum suspects it, or when a new link makes a quorum reachable. A
broken link alone proves nothing: the leader is dead only if its port refuses a new connection. All voters notice that
at about the same time, so each one waits according to its rank.
"""

from __future__ import annotations

from collections.abc import Set
from typing import Final

from attrs import define, field

from coord.raft.state import State

_PRE_VOTES_REPEATED_MAX: Final = 2


@define(eq=False)
class FastElection:
    """Schedules this member's next fast election."""

    _state: State
    reason: str = ""
    unreachable: int = 0
    """The leader that is dead or silent, or 0. No campaign waits for its answer."""
    _due_in: int = -1
    """Ticks until the campaign, or −1 if none is planned."""
    _rank: int = 0
    """This member's position among the voters that may campaign."""
    _linked: set[int] = field(factory=set)
    _planned_term: int = 0
    """The term in which the campaign was planned. If the term is higher later, votes have split since."""
    _is_lost: bool = False
    """A pre-vote was lost, so pre-votes have split too."""
    _starts: int = 0
    _spent_term: int = -1
    """The last term in which a lost leader was the reason for a campaign."""
    _rivals: set[int] = field(factory=set)
    """The members that this one has yielded to, or has asked again, in `_rivals_term`."""
    _rivals_term: int = 0

    @property
    def is_due(self) -> bool:
        """True if the campaign should start now."""
        return self._due_in == 0

    @property
    def linked(self) -> Set[int]:
        """The members to which a link works."""
        return self._linked

    def tick(self, *, are_votes_pending: bool) -> None:
        """Count a tick. While votes can still come in, the count stops: a second campaign would waste them."""
        if self._due_in > 0 and not are_votes_pending:
            self._due_in -= 1

    def leader_refused(self, leader: int) -> None:
        """Plan a campaign because `leader`'s port refused. This happens at most once in a term."""
        self.unreachable = leader
        if self._spent_term != self._state.term:
            self._spent_term = self._state.term
            self._plan("the leader's port refuses connections")

    def leader_silent(self, leader: int, reason: str) -> None:
        """Plan a campaign because a quorum suspects `leader`."""
        self.unreachable = leader
        self._plan(reason)

    def link_up(self, member: int) -> None:
        """Plan a campaign if no leader is known and this link makes a quorum reachable."""
        state = self._state
        if member == self.unreachable:
            self.unreachable = 0
        self._linked.add(member)
        reachable = self._linked | {state.member_id}
        if (
            state.leader_id
            or not state.configuration.has_quorum(reachable)
            or member not in state.configuration.members
        ):
            return
        if self._due_in < 0:
            self._plan("a quorum can be reached again")

    def link_broken(self, member: int) -> None:
        """Note that `member` cannot be reached at present."""
        self._linked.discard(member)

    def started(self) -> None:
        """Plan a repetition of the campaign that starts now, because its votes can split or get lost.

        A split is repeated once. Pre-votes get lost where a member reaches another one before that one can reach it.
        """
        self._starts += 1
        has_split = self._is_lost or self._state.term > self._planned_term
        if has_split or self._starts > _PRE_VOTES_REPEATED_MAX:
            self._due_in = -1
        else:
            self._plan_repetition()

    def pre_vote_won(self) -> None:
        """Keep one repetition for a split of the votes. Over a long round trip, the pre-votes have used up all."""
        if self._has_begun and self._due_in < 0:
            self._plan_repetition()

    def _plan_repetition(self) -> None:
        # S10: 60, 100 or 140 ms by default. Voters whose votes split started at about the same time, although their
        # ranks differ. So the new delays depend on the ranks, and differ unless the ranks are three apart. With random
        # delays, one pair in five would collide again.
        rank_ticks = self._state.options.rank_ticks
        self._due_in = rank_ticks + 1 + self._rank % 3 * rank_ticks

    def lost(self) -> None:
        """Note that this member can no longer get a quorum of votes."""
        self._is_lost = True

    def yield_to(self, rival: int) -> bool:
        """Put off the campaign while `rival` runs its own. Return False if this member goes on.

        The rival may hear no answers. So this member tries again, and does not yield to it twice in a term.
        """
        if rival not in self._linked or not self._is_new(rival):
            return False
        if self._due_in >= 0 or self._has_begun:
            options = self._state.options
            self._due_in = options.election_ticks // 2 + self._rank * options.rank_ticks
            self._starts = 0
        return True

    def repeat_for(self, rival: int) -> None:
        """Repeat this term's fast election now, because `rival` has lost the leader too."""
        if self._has_begun and self._is_new(rival):
            self._due_in = 0

    @property
    def _has_begun(self) -> bool:
        return self._planned_term == self._state.term and self._starts > 0

    def _is_new(self, rival: int) -> bool:
        if self._rivals_term != self._state.term:
            self._rivals_term = self._state.term
            self._rivals.clear()
        if rival in self._rivals or rival not in self._state.configuration.all_voters:
            return False
        self._rivals.add(rival)
        return True

    def cancel(self) -> None:
        """Drop the planned campaign: a leader is heard, a vote was given, or the node is stopping."""
        self._due_in = -1
        self._starts = 0

    def _plan(self, reason: str) -> None:
        state = self._state
        if not state.is_voter:
            return
        voters = sorted(state.configuration.all_voters - {self.unreachable})
        self._rank = voters.index(state.member_id)
        self.reason = reason
        self._planned_term = state.term
        self._is_lost = False
        self._starts = 0
        self._due_in = self._rank * state.options.rank_ticks
        state.note("raft.campaign.planned", reason=reason, rank=self._rank, ticks=self._due_in)
