"""Fast elections: campaigns that do not wait for the election timeout (S10).

One starts when the leader's process has died, when a quorum suspects a silent leader, or when a new link makes a quorum
reachable. A broken link alone proves nothing: the leader counts as dead only if its port refuses a new connection. All
voters notice that at about the same time. To avoid split votes, each one delays its campaign according to its rank,
which is its position among the sorted member ids.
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
    """The id of the leader that was found dead or silent, or 0. Campaigns do not wait for its vote."""
    _due_in: int = -1
    """Ticks until the campaign, or −1 if none is planned."""
    _rank: int = 0
    """This member's position among the sorted voter ids, without the lost leader. A higher rank campaigns later."""
    _linked: set[int] = field(factory=set)
    _planned_term: int = 0
    """The term in which the campaign was planned. If the term has grown since without a leader emerging, the votes were
    split."""
    _is_lost: bool = False
    """True if the planned campaign was lost because too many voters refused. This is treated like a split vote."""
    _starts: int = 0
    _spent_term: int = -1
    """The last term in which the leader's port refused a connection. Only the first refusal in a term plans a
    campaign."""
    _rivals: set[int] = field(factory=set)
    """The competing candidates that this member has already yielded to, or repeated its campaign for, in
    `_rivals_term`. It does so only once per rival and term."""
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
        """Count down to the planned campaign.

        Pause while votes are pending, because a new campaign would discard them.
        """
        if self._due_in > 0 and not are_votes_pending:
            self._due_in -= 1

    def leader_refused(self, leader: int) -> None:
        """Plan a campaign because the port of `leader` refused a connection. This happens at most once per term."""
        self.unreachable = leader
        if self._spent_term != self._state.term:
            self._spent_term = self._state.term
            self._plan("the leader's peer port refuses connections")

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
            self._plan("no leader is known, and a quorum of voters is reachable again")

    def link_broken(self, member: int) -> None:
        """Note that `member` cannot be reached at present."""
        self._linked.discard(member)

    def started(self) -> None:
        """Record that a fast campaign starts, and schedule a retry in case votes split or get lost.

        After a split vote there is only one retry. Pre-votes can be lost because each direction has its own connection:
        a request may arrive before the connection for the reply is up.
        """
        self._starts += 1
        has_split = self._is_lost or self._state.term > self._planned_term
        if has_split or self._starts > _PRE_VOTES_REPEATED_MAX:
            self._due_in = -1
        else:
            self._plan_repetition()

    def pre_vote_won(self) -> None:
        """Make sure that one retry is scheduled, in case the real votes split.

        On a slow network, all retries may have been used up while the pre-votes were in flight.
        """
        if self._has_begun and self._due_in < 0:
            self._plan_repetition()

    def _plan_repetition(self) -> None:
        # S10: the retry comes after 60, 100 or 140 ms by default, depending on the rank. Voters whose votes split
        # started at about the same time, although their ranks differ. Delays based on the rank separate them, unless
        # their ranks are three apart. With random delays, one pair in five would collide again.
        rank_ticks = self._state.options.rank_ticks
        self._due_in = rank_ticks + 1 + self._rank % 3 * rank_ticks

    def lost(self) -> None:
        """Record that the current campaign is lost, because too many voters have refused."""
        self._is_lost = True

    def yield_to(self, rival: int) -> bool:
        """Postpone this member's campaign in favor of `rival`. Return False if this member does not yield.

        The rival may be unable to receive replies. So the campaign is only postponed, not cancelled, and this member
        yields to each rival at most once per term.
        """
        if rival not in self._linked or not self._is_new(rival):
            return False
        if self._due_in >= 0 or self._has_begun:
            options = self._state.options
            self._due_in = options.election_ticks // 2 + self._rank * options.rank_ticks
            self._starts = 0
        return True

    def repeat_for(self, rival: int) -> None:
        """Retry this term's fast election now, because `rival` has since lost the leader too."""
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
        """Cancel the planned campaign, for example because a leader was heard or this member voted for another."""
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
