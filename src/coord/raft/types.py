"""The types that consensus shares with the log on disk."""

from __future__ import annotations

from attrs import frozen

Entry = tuple[int, int, bytes]
"""`(index, term, data)`. It is a tuple because one is made for every proposal."""


@frozen
class HardState:
    """What a member must remember (Raft thesis §3.8). It is on the disk before any message that depends on it is sent.

    `vote` is the member that this one voted for in `term`, or 0. `commit` is saved so that a restarted member applies
    the configuration that it had committed before it campaigns (S12).
    """

    term: int = 0
    vote: int = 0
    commit: int = 0

    def voted_for(self, member: int) -> HardState:
        """Return the same state with a vote for `member`."""
        return HardState(self.term, member, self.commit)


@frozen
class Configuration:
    """The cluster's voters and learners (thesis §4). `outgoing` holds the old voters during joint consensus (§4.3).

    A member is `blank` until the id of its data directory (its incarnation) is published in the log (S1). A blank voter
    counts towards the size of the quorum, but its votes and acknowledgements do not count. It neither votes nor
    campaigns.
    """

    voters: frozenset[int] = frozenset()
    learners: frozenset[int] = frozenset()
    outgoing: frozenset[int] = frozenset()
    blank: frozenset[int] = frozenset()

    @property
    def is_joint(self) -> bool:
        """True while both the old and the new voters need a majority."""
        return bool(self.outgoing)

    @property
    def members(self) -> frozenset[int]:
        """All members that a leader sends the log to."""
        return self.voters | self.outgoing | self.learners

    @property
    def all_voters(self) -> frozenset[int]:
        """The voters, including the outgoing ones during joint consensus."""
        return self.voters | self.outgoing

    def has_quorum(self, members: frozenset[int] | set[int]) -> bool:
        """Return True if `members` are a majority of the voters, and of the old voters while joint.

        Blank members, whose data directory is not yet registered in the log, are not counted among `members` (S1).
        """
        # This quorum check runs several times for each linearizable read. So for speed it tests the new and the old
        # voters directly, instead of looping over `sides()`.
        counted = members - self.blank if self.blank else members
        has_voters = 2 * len(self.voters & counted) > len(self.voters)
        return has_voters and (not self.outgoing or 2 * len(self.outgoing & counted) > len(self.outgoing))

    def sides(self) -> tuple[frozenset[int], ...]:
        """Return the voters and, while joint, the old voters. Each group needs its own majority."""
        return (self.voters, self.outgoing) if self.outgoing else (self.voters,)
