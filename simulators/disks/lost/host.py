"""One host of the model, and the product's own pure code, applied to it.

`startup.auto_rejoin` judges the answers of an empty node, `hello_check` its hellos, and `conf_change` what the leader
proposes. All values are immutable, so results are cached.
"""

from __future__ import annotations

from functools import cache
from types import SimpleNamespace
from typing import Final, NamedTuple, cast

from attrs import evolve

from coord.mvcc.machine import StateMachine
from coord.node.identity.hello_check import LocalView, check_hello
from coord.node.membership.membership import configuration_of, is_member
from coord.node.startup.auto_rejoin import answer_as_empty
from coord.node.startup.bootstrap import hello_of
from coord.node.startup.flags import Flags
from coord.protocol.entries import Member, Membership
from coord.protocol.peer.hello import Hello, Refusal, Welcome
from coord.protocol.peer.release import OWN
from coord.protocol.peer.rollback_evidence import RollbackEvidence
from coord.raft.types import Configuration
from coord.store.data_directory import Identity

_CLUSTER: Final = tuple((name, (f"http://{name}",)) for name in ("n1", "n2", "n3"))
FLAGS: Final = tuple(Flags(name, urls, (), "", _CLUSTER, auto_rejoin=True) for name, urls in _CLUSTER)
INITIAL: Final = FLAGS[0].members
MEMBERSHIPS: Final[list[Membership]] = [Membership(())]
"""All that were ever proposed. States name them by position, which is quick to compare."""


class Entry(NamedTuple):
    """A write, or with a `membership` a change of the members. The first one founds a cluster."""

    term: int
    membership: int = 0


class Host(NamedTuple):
    """A host with its disk and its process. `place` is the position of its flags. `id` is 0 while it is empty."""

    place: int
    incarnation: int
    id: int = 0
    has_joined: bool = False
    term: int = 0
    log: tuple[Entry, ...] = ()
    commit: int = 0
    peers: frozenset[tuple[int, int]] = frozenset()
    """`(member, incarnation)` of those that it had a link with before it applied a cluster."""
    leads: bool = False
    matched: frozenset[int] = frozenset()
    """On a leader: the members that have acknowledged its whole log."""
    empties: frozenset[int] = frozenset()
    """While it is empty: the places that have answered as empty."""

    @property
    def name(self) -> str:
        """The name in its flags."""
        return FLAGS[self.place].name

    @property
    def last(self) -> tuple[int, int]:
        """Where the log ends."""
        return (self.log[-1].term, len(self.log)) if self.log else (0, 0)


def number_of(membership: Membership) -> int:
    """Return the position of a membership in `MEMBERSHIPS`."""
    ordered = evolve(membership, members=tuple(sorted(membership.members, key=lambda member: member.id)))
    if ordered not in MEMBERSHIPS:
        MEMBERSHIPS.append(ordered)
    return MEMBERSHIPS.index(ordered)


@cache
def membership_in(log: tuple[Entry, ...]) -> Membership:
    """Return the last membership of a log."""
    return MEMBERSHIPS[next((entry.membership for entry in reversed(log) if entry.membership), 0)]


@cache
def applied(host: Host) -> Membership:
    """Return the membership that a host has applied."""
    return membership_in(host.log[: host.commit])


@cache
def rows(host: Host) -> dict[int, Member]:
    """Return the members that a host knows. Before there is a cluster, a founder has them from its flags."""
    return {row.id: row for row in applied(host).members or (() if host.has_joined else INITIAL)}


def _machine(host: Host) -> StateMachine:
    membership = Membership(tuple(rows(host).values()), removed=applied(host).removed)
    state = {"members": rows(host), "removed": membership.removed, "membership": membership}
    return cast(StateMachine, SimpleNamespace(cluster_id=int(host.commit > 0), **state))


@cache
def configuration(host: Host) -> Configuration:
    """Return who votes, as a host sees it."""
    initial = None if host.has_joined else Configuration(frozenset(row.id for row in INITIAL))
    return configuration_of(_machine(host), initial, host.id)


@cache
def runs(host: Host) -> bool:
    """Return whether a host has an id, and has not learned that it is no member."""
    return bool(host.id) and is_member(_machine(host), host.id, host.incarnation, has_rolled_back=False)


def _hello(host: Host, *, is_joining: bool) -> Hello:
    flags = evolve(FLAGS[host.place], is_existing=is_joining)
    return hello_of(flags, Identity(0, b"", host.incarnation, 1, 1), OWN)


@cache
def answer(host: Host, sender: Host, *, is_joining: bool = False) -> Welcome | Refusal:
    """Return a host's answer to a hello. An empty sender asks for its id if `is_joining`, else for founding."""
    hello = _hello(sender, is_joining=is_joining or sender.has_joined)
    if sender.id:
        hello = evolve(hello, member=sender.id, cluster_id=int(sender.commit > 0))
    if not host.id:
        return answer_as_empty(hello, _hello(host, is_joining=False), FLAGS[host.place], ())
    local = LocalView(
        cluster_id=int(host.commit > 0),
        bootstrap_id=0 if host.has_joined else FLAGS[0].bootstrap_id,
        member_id=host.id,
        incarnation=host.incarnation,
        boot=1,
        nonce=1,
        members=rows(host),
        outgoing=frozenset(),
        removed=applied(host).removed,
        peers={member: (incarnation, 1, 1) for member, incarnation in host.peers},
        leader_id=0,
        acknowledged={},
        evidence=RollbackEvidence(last=host.last),
        rolled_back={},
        went_on_without=lambda term, index: False,
        cluster_version=1,
        release=OWN,
        has_majority_without=lambda member: True,
        counts_rolled_back=False,
        applied_index=0,
    )
    return check_hello(hello, local)


@cache
def are_linked(one: Host, other: Host) -> bool:
    """Return whether two hosts run and let each other in."""
    answers = (answer(*pair) for pair in ((one, other), (other, one)))
    return one.id != other.id and runs(one) and runs(other) and all(isinstance(said, Welcome) for said in answers)


def remember(host: Host, other: Host) -> Host:
    """Return a host after a link with another. What the log has published needs no memory."""
    known = {row.id for row in applied(host).members if row.incarnation} | applied(host).removed
    peers = {**dict(host.peers), other.id: other.incarnation}
    return host._replace(peers=frozenset(peer for peer in peers.items() if peer[0] not in known))
