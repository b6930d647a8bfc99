"""Starts a leader's duties when this member begins to lead, and ends them when it no longer leads."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define, field

from coord.mvcc.machine import StateMachine
from coord.node.ports import Log
from coord.protocol.entries import Member, decode_entry, encode_cluster
from coord.protocol.ops import EntryKind
from coord.raft.core import Raft
from coord.types import Role

_SCREENED_PER_TURN: Final = 1_000


@define
class Leadership:
    """Follows Raft's role. `founders` returns the first members of a new cluster."""

    raft: Raft
    machine: StateMachine
    log: Log
    wake: Callable[[], None]
    propose: Callable[[bytes], bool]
    new_id: Callable[[], int]
    founders: Callable[[], list[Member]]
    on_elected: Callable[[], None]
    """Called when this member leads and has committed an entry of its term. `on_become_leader` follows its apply."""
    on_become_leader: Callable[[], None]
    on_step_down: Callable[[], None]
    writing_for_s: Callable[[], float]
    """How long the current write to this member's disk has taken so far."""
    disk_timeout_s: float
    """A leader transfers leadership if one write to its disk takes longer."""
    client_records_max: int
    """Goes into the first entry of a new cluster, so that all members evict the same clients (S17)."""
    is_leading: bool = False
    """This member leads, has committed an entry of its own term, and has applied everything before that entry."""
    is_stopping: bool = False
    _led_term: int = 0
    _bootstrapped_term: int = 0
    _transferred_at_s: float = 0.0
    """How long the write had taken when this leader last tried to transfer leadership."""
    _replay_to: int = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._replay_to = self.raft.log.committed

    @property
    def is_single_voter(self) -> bool:
        """True if this member is the only voter."""
        configuration = self.raft.configuration
        return configuration.all_voters == {self.raft.member_id} and self.raft.member_id not in configuration.blank

    def turn(self) -> bool:
        """Follow Raft's role."""
        raft = self.raft
        if raft.role is Role.FOLLOWER and not self.is_stopping and self.is_single_voter:
            self._campaign()
        if self.machine.is_applying:
            self._screen_unapplied()
        if self._led_term and (raft.role is not Role.LEADER or raft.term != self._led_term):
            self.is_leading, self._led_term = False, 0
            self.on_step_down()
        if raft.role is Role.LEADER and not self._led_term and raft.log.term_at(raft.log.committed) == raft.term:
            self._led_term = raft.term
            self.on_elected()
            self.wake()
        # An entry of this term is applied, and so is everything that former leaders committed.
        if raft.role is Role.LEADER and not self.is_leading and self.machine.applied_term == raft.term:
            self._begin()
        if self.is_leading and not self.is_single_voter:
            self._check_disk()
        return False

    def _screen_unapplied(self) -> None:
        """Let Raft campaign during a large entry. All members apply it at once, so nobody would replace a dead leader.

        S12: not with an unapplied change of members, and not before the log is replayed after a restart.
        """
        log = self.raft.log
        if log.applied < max(self._replay_to, log.base_index):
            return
        first = max(log.applied, log.screened_index) + 1
        for index, _, data in log.slice(first, min(log.committed, first + _SCREENED_PER_TURN)):
            if decode_entry(data)[0] in (EntryKind.MEMBERS, EntryKind.CLUSTER):
                return
            log.screened_index = index

    def _check_disk(self) -> None:
        """Transfer leadership when this member's disk hangs.

        The others can commit, but this member's clients would wait forever. Heartbeats need no disk, so nobody else
        would campaign.
        """
        took_s = self.writing_for_s()
        if took_s < self.disk_timeout_s:
            self._transferred_at_s = 0.0
        elif took_s >= self._transferred_at_s + self.disk_timeout_s:
            self._transferred_at_s = took_s
            self.log("raft.leader.stuck", ms=round(took_s * 1000, 1))
            self.raft.transfer()
            self.wake()

    def _campaign(self) -> None:
        # S12: a single voter waits for nobody, but first applies what it had committed.
        if self.machine.applied_index == self.raft.log.committed:
            self.raft.campaign("the only voter needs nobody else's vote")
            if self.raft.role is not Role.FOLLOWER:
                self.wake()

    def _begin(self) -> None:
        if not self.machine.cluster_id:
            self._bootstrap()
            return
        self.is_leading = True
        self.on_become_leader()

    def _bootstrap(self) -> None:
        """Propose the first entry of a new cluster: its random id and its members (S1)."""
        if self._bootstrapped_term == self.raft.term:
            return
        self._bootstrapped_term = self.raft.term
        members = self.founders()
        self.propose(encode_cluster(self.new_id(), self.client_records_max, members))
        self.log("cluster.identity.created", members=[member.id for member in members])
