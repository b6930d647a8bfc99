"""One member of the model, and the product's own pure code, applied to it.

`raft.vote_guard` decides whether a member waits, and for which log it votes. `node.identity.hello_check` checks its
hellos. `Rejoin` is written down again here. All values are immutable, so results are cached.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from functools import cache
from typing import Any, Final, NamedTuple

from attrs import evolve, frozen

from coord.node.identity.hello_check import AnsweringProcess, LocalView, boot_id_of, check_hello, recheck_hello
from coord.protocol.entries import Member as Row
from coord.protocol.peer.hello import Hello, Refusal, RefusalCode
from coord.protocol.peer.release import OWN
from coord.protocol.peer.rollback_evidence import EntryId, RollbackEvidence
from coord.raft.log import RaftLog
from coord.raft.options import RaftOptions
from coord.raft.state import State
from coord.raft.types import Configuration, HardState
from coord.raft.vote_guard import VoteGuard

IDS: Final = (1, 2, 3)
NOWHERE: Final[EntryId] = (0, 0)
_OPTIONS: Final = RaftOptions()
_LISTEN_TICKS: Final = 75


class Fault(StrEnum):
    """A way to get the protocol wrong. Release 0.2 has the first five. The others concern `--auto-rejoin`."""

    NONE = "none"
    INDEX_ALONE = "index-alone"
    """Positions are compared by index, and a leader keeps the match of a restarted follower (S31)."""
    STALE_EVIDENCE = "stale-evidence"
    """A late hello counts as proof of a rollback if the probe gets no answer (S32)."""
    CONFIRMS_AT_ONCE = "confirms-at-once"
    """A restarted member holds back its votes, but answers a leader (S33)."""
    DOES_NOT_LISTEN = "does-not-listen"
    """A restarted member waits only for the voters that it knows (S34)."""
    NEVER_COUNTS_AGAIN = "never-counts-again"
    """A rejoining member never counts before it is published again (S35)."""
    MAJORITY_FOUNDS = "majority-founds"
    """A majority of empty members founds a cluster."""
    VOTES_AT_ONCE = "votes-at-once"
    """A lost member is replaced by a voter, not by a learner."""
    TAKES_ID_EARLY = "takes-id-early"
    """An empty node takes an id before the cluster has published its data directory."""


class Entry(NamedTuple):
    """A write. With a `member`, it also makes that one a voter under this incarnation."""

    term: int
    member: int = 0
    incarnation: int = 0


class Disk(NamedTuple):
    """What survives a restart, and what a copy holds."""

    term: int = 0
    log: tuple[Entry, ...] = ()
    commit: int = 0
    incarnation: int = 1
    former: tuple[int, ...] = ()
    reported_committed: EntryId = NOWHERE
    acknowledged: frozenset[tuple[int, int, EntryId]] = frozenset()
    rolled_back: frozenset[tuple[int, int]] = frozenset()
    """`(member, incarnation)` of the disks that are known to have been rolled back."""

    @property
    def last(self) -> EntryId:
        """Where the log ends."""
        return self.place(len(self.log))

    def place(self, index: int) -> EntryId:
        """Return the place of an entry of the log."""
        return (self.log[index - 1].term, index) if index else NOWHERE


@frozen(cache_hash=True)
class Member:
    """A running member. One that is down is one that takes no step."""

    id: int
    disk: Disk
    remembers: frozenset[int] = frozenset()
    """The members whose acknowledgements it remembers: those that can ever seem to lack one in this search."""
    incarnations: int = 1
    """How many it has drawn, so that none comes twice."""
    leads: bool = False
    matched: frozenset[int] = frozenset()
    """On a leader: the followers that it believes to have its whole log."""
    ends: tuple[EntryId | None, ...] = (NOWHERE,) * len(IDS)
    """For each member: the lowest end of its log since this start, or None before its first answer."""
    silent: frozenset[int] = frozenset()
    """The members that have answered, and now fail to. Only an election looks at that, so no state keeps it."""
    called_voters: frozenset[int] = frozenset()
    has_waited: bool = True
    counts_rolled_back: bool = False
    is_published: bool = False
    """Another member has said that it applied this one's incarnation."""
    has_old_boot: bool = False
    """The others have seen a later start than its disk knows of."""
    is_intact: bool = True
    """Its disk was never replaced. Only the checks read this."""


class View(NamedTuple):
    """What follows from a member's state."""

    rows: Mapping[int, int]
    """The incarnation of each voter, as applied."""
    rolled_back: frozenset[int]
    is_rejoining: bool
    configuration: Configuration
    reachable: frozenset[int]
    evidence: RollbackEvidence


@cache
def view(member: Member) -> View:
    """Return what `Rejoin` computes."""
    disk = member.disk
    rows = {entry.member: entry.incarnation for entry in disk.log[: disk.commit] if entry.member}
    is_rejoining = bool(disk.former) and rows.get(member.id) != disk.incarnation and not member.is_published
    gone = frozenset(other for other, incarnation in disk.rolled_back if rows.get(other) == incarnation)
    gone |= {member.id} if is_rejoining else set()
    configuration = Configuration(frozenset(rows), blank=frozenset() if member.counts_rolled_back else gone)
    heard = frozenset(other for other, end in zip(IDS, member.ends, strict=True) if end is not None)
    held = disk.place(disk.commit)
    evidence = RollbackEvidence(
        committed=max(held, disk.reported_committed),
        last=disk.last,
        is_rejoining=is_rejoining,
        former=disk.former,
        acknowledged=tuple(sorted(disk.acknowledged)),
        term=disk.term,
        is_voter=member.id in rows,
        held=held,
    )
    return View(rows, gone, is_rejoining, configuration, heard - member.silent - {member.id}, evidence)


def _log_of(disk: Disk) -> RaftLog:
    log = RaftLog(committed=disk.commit)
    log.extend([(index, entry.term, b"") for index, entry in enumerate(disk.log, 1)])
    return log


@cache
def vote_guard(member: Member, fault: Fault) -> VoteGuard:
    """Return the product's `VoteGuard` after it has received what this member has received. Do not change it."""
    disk = member.disk
    ticks = _LISTEN_TICKS if member.has_waited else 0
    state = State(member.id, _OPTIONS, _log_of(disk), HardState(), view(member).configuration, int, 0, 0, ticks=ticks)
    found = VoteGuard(state)
    found.await_peers(0 if fault is Fault.DOES_NOT_LISTEN else _LISTEN_TICKS)
    found.on_evidence(0, RollbackEvidence(disk.reported_committed))
    for other, end in zip(IDS, member.ends, strict=True):
        if end is not None and other != member.id:
            found.on_evidence(other, RollbackEvidence(last=end, is_voter=other in member.called_voters))
    found.reachable -= member.silent
    return found


@cache
def hear(member: Member, other: int, evidence: RollbackEvidence) -> Member:
    """Return a member after it has taken what another one said at a hello."""
    disk = member.disk
    rows = view(member).rows
    end = member.ends[other - 1]
    asked = VoteGuard(vote_guard(member, Fault.NONE)._state, disk.reported_committed)
    asked.await_peers(0)
    if end is not None:
        asked.on_evidence(other, RollbackEvidence(last=end))
    term = max(disk.term, asked.on_evidence(other, evidence))
    for about, incarnation, place in evidence.acknowledged:
        if about != member.id and rows.get(about) == incarnation:
            disk = with_acknowledged(disk, about, incarnation, place)
    ends = list(member.ends)
    ends[other - 1] = min(end or evidence.last, evidence.last)
    return changed(
        member,
        disk=disk._replace(term=term, reported_committed=asked.committed),
        leads=member.leads and term == disk.term and asked.committed <= disk.last,
        ends=tuple(ends),
        called_voters=member.called_voters | {other} if evidence.is_voter else member.called_voters,
    )


def with_acknowledged(disk: Disk, about: int, incarnation: int, place: EntryId) -> Disk:
    """Return a disk that remembers what a member has acknowledged."""
    mine = {row for row in disk.acknowledged if row[0] == about}
    place = max([place, *(known for _, under, known in mine if under == incarnation)])
    return disk._replace(acknowledged=disk.acknowledged - mine | {(about, incarnation, place)})


@cache
def changed(member: Member, **changes: Any) -> Member:
    """Return a changed member. Equal members are one object, which makes states quick to compare."""
    return _one(_normalized(_one(evolve(member, **changes))))


@cache
def _one(member: Member) -> Member:
    return member


def _normalized(member: Member) -> Member:
    """Follow the applied members, and drop what has no effect any more, so that equal states are equal values."""
    disk = member.disk
    seen = view(member)
    rows = ((entry.member, entry.incarnation) for entry in disk.log[: disk.commit] if entry.member)
    replaced = {(other, under) for other, under in rows if other != member.id and under != seen.rows[other]}
    # A log that is not longer than the own one binds no vote further than Raft does.
    ends = tuple(NOWHERE if end is not None and end <= disk.last else end for end in member.ends)
    longer = {other for other, end in zip(IDS, ends, strict=True) if end not in (None, NOWHERE)}
    leads = member.leads and member.id not in seen.configuration.blank
    return evolve(
        member,
        disk=disk._replace(
            reported_committed=disk.reported_committed if disk.reported_committed > disk.last else NOWHERE,
            acknowledged=frozenset(row for row in disk.acknowledged if seen.rows.get(row[0]) == row[1]),
            rolled_back=disk.rolled_back | replaced,
        ),
        leads=leads,
        matched=member.matched if leads else frozenset(),
        ends=ends,
        called_voters=member.called_voters & longer,
        has_waited=member.has_waited or (None not in ends and len(seen.rows) == len(IDS)),
        counts_rolled_back=member.counts_rolled_back and bool(seen.rolled_back),
        is_published=member.is_published and seen.rows.get(member.id) != disk.incarnation,
    )


@cache
def refusal_of(local: Member, sender: Member, before: Member | None, fault: Fault) -> RefusalCode | None:
    """Return how `local` refuses the hello of `sender`, or None if it lets it in.

    `before` is `local` at the moment when it asked again, and `sender` answered. It is None if no answer came.
    """
    evidence = view(sender).evidence
    boot_id = sender.disk.incarnation, 1 if sender.has_old_boot else 3, 1
    hello = Hello(0, 1, sender.id, (), *boot_id, local.id, "", (), evidence.last[1], evidence=evidence)
    now = _local_view(local, fault)
    if before is None and fault is Fault.STALE_EVIDENCE:
        answer = check_hello(hello, now)
    else:
        responder = None if before is None else AnsweringProcess("", boot_id_of(hello), evidence)
        answer = recheck_hello(hello, _local_view(before or local, fault), now, responder)
    return answer.code if isinstance(answer, Refusal) else None


@cache
def _local_view(member: Member, fault: Fault) -> LocalView:
    disk = member.disk
    seen = view(member)
    voters = frozenset(seen.rows)
    local = LocalView(
        cluster_id=1,
        bootstrap_id=0,
        member_id=member.id,
        incarnation=disk.incarnation,
        boot=1,
        nonce=1,
        members={other: Row(other, "", (), (), incarnation=under) for other, under in seen.rows.items()},
        outgoing=frozenset(),
        removed=frozenset(),
        peers={other: (under, 2, 1) for other, under in seen.rows.items()},
        leader_id=0,
        acknowledged={other: place for other, _, place in disk.acknowledged},
        evidence=None,
        rolled_back={other: tuple(under for one, under in disk.rolled_back if one == other) for other in IDS},
        went_on_without=_log_of(disk).went_on_without,
        cluster_version=1,
        release=OWN,
        has_majority_without=lambda other: 2 * len((seen.rolled_back | {other}) & voters) < len(voters),
        counts_rolled_back=member.counts_rolled_back,
        applied_index=disk.commit,
    )
    if fault is Fault.INDEX_ALONE:
        return evolve(local, acknowledged={other: (0, index) for other, (_, index) in local.acknowledged.items()})
    return local
