"""What two members of the model do with each other: a hello, an election, an append.

An election and an append are one step each: `simulators.raft` tests their parts. A message that is late or lost is a
step that is taken later or never.
"""

from __future__ import annotations

from functools import cache
from typing import Final

from coord.node.identity.hello_check import ROLLBACK_CODES
from coord.node.peer_handler import ROLLBACK_DETECTED
from coord.protocol.peer.hello import RefusalCode
from simulators.disks.member import Entry, Fault, Member, changed, hear, refusal_of, view, vote_guard, with_acknowledged

_INCARNATIONS_MAX: Final = 4
"""The first one, and more than one for each of two rollbacks."""


class Violation(Exception):
    """A promise is broken."""


@cache
def meet(one: Member, other: Member, fault: Fault) -> tuple[Member, Member, bool]:
    """Let one member dial another, which dials back (S34). Return both, and whether they have let each other in."""
    is_let_in = True
    for _ in range(2):
        code = refusal_of(other, one, other, fault)
        is_let_in = is_let_in and code is None
        one, other = after_hello(hear(one, other.id, view(other).evidence), other, one, code)
        one, other = other, one
    return one, other, is_let_in


@cache
def after_hello(sender: Member, local: Member, said: Member, code: RefusalCode | None) -> tuple[Member, Member]:
    """Return sender and receiver after the answer to a hello. `said` is the sender as that hello describes it."""
    if code is not None and code.is_final and sender.is_intact:
        raise Violation(f"n{local.id} refuses n{sender.id}, whose disk is intact")
    if code is not None and code not in ROLLBACK_CODES:
        return sender, local
    local, row = hear(local, said.id, view(said).evidence), view(local).rows.get(said.id)
    gone = row if view(said).is_rejoining and row != said.disk.incarnation else None
    gone = said.disk.incarnation if code in ROLLBACK_DETECTED else gone
    if gone is not None:
        local = changed(local, disk=local.disk._replace(rolled_back=local.disk.rolled_back | {(said.id, gone)}))
    if code is None and row == sender.disk.incarnation and view(sender).is_rejoining:
        sender = changed(sender, is_published=True)
    if code in ROLLBACK_DETECTED:
        new = sender.incarnations + 1
        if new > _INCARNATIONS_MAX:
            raise Violation(f"n{sender.id} is refused again and again")
        disk = sender.disk._replace(incarnation=new, former=(*sender.disk.former, sender.disk.incarnation))
        sender = changed(sender, disk=disk, incarnations=new, has_old_boot=False, is_published=False)
    return sender, local


@cache
def elect(candidate: Member, voter: Member, fault: Fault) -> tuple[Member, Member] | None:
    """Return voter and leader, or None if the candidate does not win with this vote. A single voter elects itself."""
    configuration = view(candidate).configuration
    last = candidate.disk.last
    guard = vote_guard(voter, fault)
    if candidate.leads or vote_guard(candidate, fault).why_not_campaign():
        return None
    if candidate.id not in configuration.voters - configuration.blank:
        return None
    if guard.is_awaiting_peers or voter.id in view(voter).configuration.blank:
        return None
    if last < voter.disk.last or guard.refusal(last) or not configuration.has_quorum({candidate.id, voter.id}):
        return None
    term = max(candidate.disk.term, voter.disk.term) + 1
    leader = changed(candidate, disk=candidate.disk._replace(term=term), leads=True)
    return changed(voter, disk=voter.disk._replace(term=term), leads=False), append(leader)


@cache
def append(leader: Member, member: int = 0, incarnation: int = 0) -> Member:
    """Return a leader with one more entry."""
    log = (*leader.disk.log, Entry(leader.disk.term, member, incarnation))
    return _commit(changed(leader, disk=leader.disk._replace(log=log), matched=frozenset()))


@cache
def answers(follower: Member, fault: Fault) -> bool:
    """Tell whether a member answers a leader."""
    return fault is Fault.CONFIRMS_AT_ONCE or not vote_guard(follower, fault).is_awaiting_peers


@cache
def send(leader: Member, follower: Member) -> tuple[Member, Member]:
    """Return both after the leader has sent its log. One that it believes to have the log gets a heartbeat."""
    disk = follower.disk
    if disk.term > leader.disk.term:
        return changed(leader, disk=leader.disk._replace(term=disk.term), leads=False), follower
    log = disk.log if follower.id in leader.matched else leader.disk.log
    disk = disk._replace(term=leader.disk.term, log=log, commit=min(max(disk.commit, leader.disk.commit), len(log)))
    return _commit(changed(leader, matched=leader.matched | {follower.id})), changed(follower, disk=disk, leads=False)


def _commit(leader: Member) -> Member:
    disk = leader.disk
    seen = view(leader)
    if not seen.configuration.has_quorum(leader.matched | {leader.id}):
        return leader
    disk = disk._replace(commit=len(disk.log))
    for follower in leader.matched & leader.remembers & seen.rows.keys():
        disk = with_acknowledged(disk, follower, seen.rows[follower], disk.last)
    return changed(leader, disk=disk)
