"""The invariants that must hold after every step of a simulated cluster: I1–I9 and I12.

The ledger sees all members at once, and what was durable when. It shares no code with the core, and counts quorums
itself. Most checks are O(1). It knows one predecessor and one content for each (index, term). So two logs that agree on
an entry agree on everything before it (thesis §3.5), and one comparison at the commit index is enough. From time to
time, `scan` compares everything.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Collection, Iterable, Sequence
from typing import Protocol
from zlib import crc32

from attrs import define, field

from coord.protocol.peer.messages import AppendReply, RaftMessage, VoteReply, VoteRequest
from coord.raft.core import Raft
from coord.raft.types import Configuration, Entry
from coord.types import Role
from simulators.raft.disk import Image, MemberDisk

CONFIGURATION = b"C"
"""Entries with this prefix contain the number of a configuration in the ledger."""
CLUSTER = b"K"
"""The same, but it counts only if no cluster id was applied before (S1)."""


class Violation(AssertionError):
    """An invariant is broken. The text begins with its name."""


class Observed(Protocol):
    """What the ledger reads of a host, and the counters that it keeps there."""

    member: int
    disk: MemberDisk
    raft: Raft | None
    image: Image
    to_apply: deque[Entry]
    installing: Image | None
    seen_term: int
    seen_commit: int
    seen_applied: int
    lead_term: int
    handed_index: int
    handed_commit: int


def next_chain(chain: int, term: int, data: bytes) -> int:
    """Return the checksum of a state after one more entry."""
    return crc32(data, chain ^ (term & 0xFFFF))


def is_quorum(configuration: Configuration, members: Collection[int]) -> bool:
    """Return True if the members are a quorum (thesis §4.3). S1: blank members count only in the size."""
    for side in (configuration.voters, configuration.outgoing):
        if side:
            votes = 0
            for member in side:
                if member in members and member not in configuration.blank:
                    votes += 1
            if 2 * votes <= len(side):
                return False
    return bool(configuration.voters)


def do_quorums_meet(one: Configuration, other: Configuration) -> bool:
    """Return True if every quorum of one configuration shares a member with every quorum of the other (I9)."""
    for side in filter(None, (one.voters, one.outgoing)):
        for across in filter(None, (other.voters, other.outgoing)):
            apart = len(side - across), len(across - side), len(side & across)
            short_one = len(side) // 2 + 1 - apart[0]
            short_other = len(across) // 2 + 1 - apart[1]
            if max(short_one, 0) + max(short_other, 0) > apart[2]:
                return True
    return False


@define(eq=False)
class Ledger[HostT: Observed]:
    """All promises of a run. `hosts` are the machines by member."""

    hosts: dict[int, HostT] = field(factory=dict)
    leaders: dict[int, int] = field(factory=dict)
    """I1: the leader of each term."""
    votes: dict[tuple[int, int], int] = field(factory=dict)
    """I2: for each (voter, term), the candidate of the durable vote."""
    entries: dict[tuple[int, int], tuple[int, bytes]] = field(factory=dict)
    """I3: for each (index, term), the term before it and the data."""
    terms: list[int] = field(factory=lambda: [0])
    """The terms of all entries that were committed anywhere, by index."""
    marks: list[tuple[int, int]] = field(factory=list)
    """(term of a leader, highest index that it committed), rising."""
    applied: list[tuple[int, int]] = field(factory=lambda: [(0, 0)])
    """(term, chain) by index, as the first member applied it."""
    configurations: list[Configuration] = field(factory=list)
    """All proposed configurations, by number."""
    history: list[tuple[int, Configuration]] = field(factory=list)
    """(index, configuration), in the order of their first application."""
    quorum_at_commit: tuple[int, Configuration] | None = None
    counts: dict[str, int] = field(factory=dict)

    @property
    def committed(self) -> int:
        """The highest index that is committed anywhere."""
        return len(self.terms) - 1

    def count(self, name: str) -> None:
        """Count an event that should happen sometimes."""
        self.counts[name] = self.counts.get(name, 0) + 1

    def look(self, host: Observed, raft: Raft) -> None:
        """Compare a member with its state before the last step (I6)."""
        log = raft.log
        term = raft.term
        if term != host.seen_term:
            if term < host.seen_term:
                raise Violation(f"I2: term of {host.member} falls from {host.seen_term} to {term}")
            host.seen_term = term
        if raft.role is Role.LEADER and host.lead_term != term:
            self._leader_is_elected(host, raft)
        if log.committed != host.seen_commit:
            self._commit_is_moved(host, raft)
        if log.applied != host.seen_applied:
            if log.applied < host.seen_applied:
                raise Violation(f"I6: applied index of {host.member} falls from {host.seen_applied} to {log.applied}")
            host.seen_applied = log.applied
        if not log.applied <= log.committed <= log.last_index:
            raise Violation(f"I6: {host.member} has applied {log.applied} <= {log.committed} <= {log.last_index}")

    def _leader_is_elected(self, host: Observed, raft: Raft) -> None:
        term = raft.term
        member = host.member
        log = raft.log
        host.lead_term = term
        if self.leaders.setdefault(term, member) != member:
            raise Violation(f"I1: both {self.leaders[term]} and {member} lead term {term}")
        configuration = host.image.configuration
        if member not in configuration.voters | configuration.outgoing:
            raise Violation(f"S12: {member} is no voter and leads term {term}")
        if member in configuration.blank:
            raise Violation(f"S1: {member} is blank and leads term {term}")
        voters = [
            voter for voter in self.hosts if member in {self.votes.get((voter, term)), self.votes.get((-voter, term))}
        ]
        if not is_quorum(configuration, voters):
            raise Violation(f"I2: {member} leads term {term} with the durable votes of {voters} in {configuration}")
        # I4, thesis §3.6.3: compare with what leaders of earlier terms committed. A later leader may exist already.
        position = bisect_left(self.marks, (term, 0))
        index = self.marks[position - 1][1] if position else 0
        if index > log.last_index or (index >= log.base_index and log.term_at(index) != self.terms[index]):
            raise Violation(f"I4: {member} leads term {term} without the committed entry {index}")
        self.count("leader elected")
        if configuration.is_joint:
            self.count("leader elected in a joint configuration")

    def _commit_is_moved(self, host: Observed, raft: Raft) -> None:
        log = raft.log
        index = raft.log.committed
        if index < host.seen_commit:
            raise Violation(f"I6: commit of {host.member} falls from {host.seen_commit} to {index}")
        host.seen_commit = index
        known = self.committed
        if index > known:
            if raft.role is not Role.LEADER:
                raise Violation(f"I5: {host.member} follows and commits {index}, but no leader beyond {known}")
            self._leader_commits(host, raft, index)
            self.terms.extend(log.term_at(number) for number in range(known + 1, index + 1))
        if log.term_at(min(index, known)) != self.terms[min(index, known)] and min(index, known) >= log.base_index:
            raise Violation(f"I5: {host.member} commits another entry {min(index, known)} than was committed before")

    def _leader_commits(self, host: Observed, raft: Raft, index: int) -> None:
        """I7: a quorum of the configuration in force has the entry on disk."""
        term = raft.log.term_at(index)
        if term != raft.term:
            raise Violation(f"I4: leader {host.member} of term {raft.term} counts copies of {index} of term {term}")
        holders = self._holders(index, term)
        configuration = host.image.configuration
        if not is_quorum(configuration, holders):
            raise Violation(
                f"I7: leader {host.member} commits {index} of term {term}, durable only on {holders} of {configuration}"
            )
        self.quorum_at_commit = (index, configuration)
        if self.marks and self.marks[-1][0] == raft.term:
            self.marks[-1] = (raft.term, index)
        elif self.marks and self.marks[-1][0] > raft.term:
            raise Violation(
                f"I4: leader {host.member} of term {raft.term} commits {index} after term {self.marks[-1][0]}"
            )
        else:
            self.marks.append((raft.term, index))

    def _holders(self, index: int, term: int) -> list[int]:
        """Return the members whose disks have a committed entry, in the log or in a snapshot."""
        return [
            member
            for member, host in self.hosts.items()
            if host.disk.term_at(index) == term or max(host.disk.store.index, host.disk.base_index) >= index
        ]

    def entries_are_handed(self, host: Observed, raft: Raft, entries: Sequence[Entry]) -> None:
        """I3 and I6: check the entries that the core gives to the disk."""
        first = entries[0][0]
        last = entries[-1][0]
        if first > host.handed_index + 1 or last - first + 1 != len(entries):
            raise Violation(f"I6: {host.member} hands {first} … {last} to the disk after {host.handed_index}")
        if first <= host.handed_index:
            if host.lead_term == raft.term:
                raise Violation(f"I6: leader {host.member} overwrites its own entry {first}")
            if first <= host.handed_commit:
                raise Violation(f"I5: {host.member} overwrites its committed entry {first}")
            self.count("entry overwritten")
        host.handed_index = last
        before = raft.log.term_at(first - 1)
        known = self.entries
        for index, term, data in entries:
            value = (before, data)
            if known.setdefault((index, term), value) != value:
                raise Violation(f"I3: two entries {index} of term {term}: {known[index, term]} and {value}")
            before = term

    def commits_are_handed(self, host: Observed, entries: Sequence[Entry]) -> None:
        """I5: committed entries come once each, in order."""
        first = entries[0][0]
        last = entries[-1][0]
        if first != host.handed_commit + 1 or last - first + 1 != len(entries):
            raise Violation(f"I5: {host.member} hands {first} … {last} to be applied after {host.handed_commit}")
        host.handed_commit = last

    def entry_is_applied(self, host: Observed, index: int, term: int, data: bytes, chain: int) -> None:
        """I5: all members apply the same entries."""
        if index < len(self.applied):
            if self.applied[index] != (term, chain):
                raise Violation(f"I5: {host.member} applies another entry {index} than was applied before: {data!r}")
        elif self.entries.get((index, term), (0, b""))[1] != data or self.terms[index] != term:
            raise Violation(f"I5: {host.member} applies {index} of term {term}, which was not committed")
        else:
            self.applied.append((term, chain))

    def image_is_taken(self, host: Observed, image: Image) -> None:
        """S6: check the snapshot that a member goes on from."""
        if self.applied[image.index] != (image.term, image.chain):
            raise Violation(f"S6: {host.member} installs a snapshot at {image.index} that is not that state")
        self.count("snapshot installed")

    def state_is_durable(self, host: Observed) -> None:
        """I2: the term and vote on disk never go back, and there is one vote in a term, despite crashes."""
        state = host.disk.state
        member = host.member
        if state.vote and self.votes.setdefault((member, state.term), state.vote) != state.vote:
            raise Violation(
                f"I2: {member} votes for {state.vote} in term {state.term}, and for "
                f"{self.votes[member, state.term]} before"
            )

    def member_is_restarted(self, host: Observed, committed: int) -> None:
        """S12: a restarted member knows the commit index that was durable, as far as its log was recovered."""
        if committed < min(host.disk.state.commit, host.disk.last_index):
            raise Violation(f"S12: {host.member} starts with commit {committed}; its disk has {host.disk.state.commit}")

    def disk_is_believed(self, host: Observed, raft: Raft) -> None:
        """I7: what the core believes to be durable is on the disk, and no queued write will replace it."""
        if host.installing is not None:
            # The log begins after a snapshot, whose record comes after all queued writes.
            return
        index = raft.log.persisted_index
        disk = host.disk
        term = disk.term_at(index)
        if index > raft.log.base_index and term != raft.log.term_at(index):
            raise Violation(f"I7: {host.member} believes {index} durable; the disk has another, of term {term}")
        for write in disk.queue:
            if write.entries and write.entries[0][0] <= index:
                raise Violation(f"I7: {host.member} believes {index} durable, but a queued write replaces it")

    def message_leaves(self, host: Observed, message: RaftMessage) -> None:
        """I7: what a message says is on the disk when the message is sent."""
        kind = type(message)
        if kind is AppendReply:
            if not message.is_rejected:  # type: ignore[union-attr]
                self._append_is_acknowledged(host, message)  # type: ignore[arg-type]
        elif kind is VoteReply:
            self._vote_leaves(host, message)  # type: ignore[arg-type]
        elif kind is VoteRequest:
            self._candidate_asks(host)

    def _append_is_acknowledged(self, host: Observed, message: AppendReply) -> None:
        disk = host.disk
        index = message.index
        if index > max(disk.last_index, disk.store.index) or disk.state.term < message.term:
            raise Violation(
                f"I7: {host.member} acknowledges {index} in term {message.term}; its disk ends at {disk.last_index} "
                f"in term {disk.state.term}"
            )
        leader = self.hosts[message.to].raft
        if leader is None or leader.role is not Role.LEADER or leader.term != message.term:
            return
        mine = disk.term_at(index)
        if mine >= 0 and leader.log.base_index <= index <= leader.log.last_index and leader.log.term_at(index) != mine:
            raise Violation(f"I7: {host.member} acknowledges {index} of term {mine}, the leader's is another")

    def _vote_leaves(self, host: Observed, message: VoteReply) -> None:
        if message.refusal:
            return
        if host.member in host.image.configuration.blank:
            raise Violation(f"S1: {host.member} is blank and grants a vote to {message.to}")
        if message.is_pre:
            return
        key = (host.member, message.term)
        if host.disk.state.term > message.term:
            # A vote can share its write with a later term. That term then keeps the vote.
            self.votes.setdefault(key, message.to)
        if self.votes.get(key) != message.to:
            raise Violation(f"I7: {host.member} votes for {message.to} in term {message.term}, not durably")

    def _candidate_asks(self, host: Observed) -> None:
        configuration = host.image.configuration
        if host.member not in configuration.voters | configuration.outgoing or host.member in configuration.blank:
            raise Violation(f"S1, S12: {host.member} campaigns, but is no voter of {configuration}")
        if any(entry[2][:1] in {CONFIGURATION, CLUSTER} for entry in host.to_apply):
            raise Violation(f"S12: {host.member} campaigns with a committed configuration that it has not applied")

    def forget_votes(self, member: int) -> None:
        """A blank member lost its disk and its votes. S1 makes that harmless."""
        for voter, term in [key for key in self.votes if key[0] == member]:
            self.votes[-voter, term] = self.votes.pop((voter, term))

    def read_is_confirmed(self, host: Observed, floor: int, index: int) -> None:
        """I8: a read sees everything that was committed anywhere when it was requested."""
        if index < floor:
            raise Violation(f"I8: a read of {host.member} is served at {index}, {floor} was committed before it began")
        if host.lead_term != host.seen_term:
            self.count("read confirmed on a follower")

    def add_configuration(self, configuration: Configuration, prefix: bytes = CONFIGURATION) -> bytes:
        """Return an entry's data for a configuration."""
        self.configurations.append(configuration)
        return prefix + str(len(self.configurations) - 1).encode()

    def configuration_in(self, data: bytes, has_cluster: bool) -> Configuration | None:
        """Return the configuration in an entry, or None."""
        prefix = data[:1]
        if prefix == CONFIGURATION or (prefix == CLUSTER and not has_cluster):
            return self.configurations[int(data[1:])]
        return None

    def configuration_is_proposed(self, host: Observed, raft: Raft, index: int) -> None:
        """I9: the last configuration is applied, and an entry of the leader's own term is committed (S12)."""
        log = raft.log
        if log.term_at(log.committed) != raft.term:
            raise Violation(f"I9: leader {host.member} changes the configuration before it committed in its term")
        for entry in log.slice(log.applied + 1, index - 1) if log.applied + 1 < index else ():
            if entry[2][:1] in {CONFIGURATION, CLUSTER}:
                raise Violation(f"I9: leader {host.member} proposes {index} while {entry[0]} is not applied")

    def configuration_is_applied(self, index: int, configuration: Configuration) -> None:
        """I9: quorums of successive configurations share a member."""
        if self.history and index <= self.history[-1][0]:
            return
        if self.history and not do_quorums_meet(self.history[-1][1], configuration):
            raise Violation(f"I9: quorums of {self.history[-1][1]} and of {configuration} at {index} need not meet")
        self.history.append((index, configuration))
        self.count("joint configuration applied" if configuration.is_joint else "configuration applied")

    def scan(self) -> None:
        """I12: compare all logs entry by entry, in memory and on disk."""
        for host in self.hosts.values():
            disk = host.disk
            self._scan_log(host.member, disk.base_index, disk.base_term, disk.entries)
            if host.raft is not None:
                log = host.raft.log
                # Entries that were not given to the disk yet are not in the ledger either.
                last = log.handed_index
                entries = log.slice(log.base_index + 1, last) if last > log.base_index else ()
                self._scan_log(host.member, log.base_index, log.base_term, entries)
                if log.persisted_index > disk.last_index and host.installing is None:
                    raise Violation(f"I12: {host.member} believes {log.persisted_index} durable, not {disk.last_index}")
        if self.quorum_at_commit is not None:
            index, configuration = self.quorum_at_commit
            holders = self._holders(index, self.terms[index])
            if not is_quorum(configuration, holders):
                raise Violation(f"I12: the committed entry {index} is left on {holders} of {configuration}")

    def _scan_log(self, member: int, base_index: int, base_term: int, entries: Iterable[Entry]) -> None:
        if base_index <= self.committed and self.terms[base_index] != base_term:
            raise Violation(f"I12: the log of {member} begins behind {base_index} of term {base_term}")
        before = base_term
        expected = base_index
        for index, term, data in entries:
            expected += 1
            if index != expected or term < before or self.entries.get((index, term)) != (before, data):
                raise Violation(f"I12: the log of {member} has a wrong entry {index} of term {term}")
            before = term
