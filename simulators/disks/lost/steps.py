"""The states of the model, the steps between them, and what must hold in each.

An election and an append are one step each. A host that is down, slow or cut off is one that takes no step.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from itertools import chain, permutations
from typing import Final, NamedTuple

from attrs import evolve, frozen

from coord.node.membership import conf_change
from coord.node.startup.auto_rejoin import is_empty, is_published
from coord.protocol.entries import Member, Membership
from coord.protocol.peer.hello import Welcome
from simulators.disks.lost.host import (
    FLAGS,
    INITIAL,
    Entry,
    Host,
    answer,
    applied,
    are_linked,
    configuration,
    membership_in,
    number_of,
    remember,
    rows,
    runs,
)
from simulators.disks.member import Fault
from simulators.disks.pairs import Violation

_CALM_STEPS_MAX: Final = 100


@frozen
class Losses:
    """What may happen in one search. `places` names the hosts whose disks are lost, in this order."""

    entries: int
    """Elections and writes. Changes of the members have no bound."""
    places: tuple[int, ...]
    is_founded: bool = True
    """It begins with a cluster of three. Otherwise with three empty disks."""
    late_answers: int = 0
    returns: bool = False
    """The first disk that was lost may come back."""


class World(NamedTuple):
    """One state of the model."""

    hosts: tuple[Host, ...]
    acknowledged: tuple[Entry, ...] = ()
    """The longest log that was ever committed, as far as a disk still has it."""
    must_recover: bool = True
    """No disk was lost while the cluster needed it for a quorum."""
    late: tuple[int, Member, Member] | None = None
    """An empty node's answer that is under way: the caller's place, whom it called, and who answered."""
    lost: Host | None = None
    """The disk that may come back."""
    entries: int = 0
    losses: int = 0
    late_answers: int = 0

    def having(self, *news: Host) -> World:
        """Return the world with these hosts."""
        hosts = list(self.hosts)
        acknowledged = self.acknowledged
        for host in news:
            hosts[host.place] = host
            if host.commit > len(acknowledged) and host.log[: len(acknowledged)] == acknowledged:
                acknowledged = host.log[: host.commit]
        return World(tuple(hosts), acknowledged, *self[2:])


Step = tuple[str, World]


@frozen
class LossProtocol:
    """The protocol, with at most one fault."""

    bounds: Losses
    fault: Fault = Fault.NONE

    def beginnings(self) -> Iterator[World]:
        """Yield three empty hosts, or a cluster of three with each leader."""
        if not self.bounds.is_founded:
            yield World(tuple(Host(place, place + 1) for place in range(len(FLAGS))))
            return
        hosts = tuple(Host(place, place + 1, flags.member_id, term=1) for place, flags in enumerate(FLAGS))
        log = (Entry(1, number_of(_published(Membership(INITIAL), hosts))),)
        world = World(tuple(host._replace(log=log, commit=1) for host in hosts), log)
        for leader in world.hosts:
            yield world.having(leader._replace(leads=True, matched=frozenset(h.id for h in hosts) - {leader.id}))

    def steps(self, world: World) -> Iterator[Step]:
        """Yield all that can happen next."""
        yield from chain(self._arrivals(world), _appends(world), self._changes(world), self._late_answers(world))
        # An election checks its winner. That is done even if the bounds allow no more entries.
        elections = list(_elections(world._replace(entries=world.entries + 1)))
        if world.entries < self.bounds.entries:
            yield from elections
            for leader in _able_to_change(world):
                yield f"{leader.name} takes a write", world._replace(entries=world.entries + 1).having(_append(leader))
        yield from self._losses(world)

    def _arrivals(self, world: World) -> Iterator[Step]:
        """An empty host asks another one. The others go on between its questions."""
        for host, other in permutations(world.hosts, 2):
            if host.id or (other.id and not runs(other)):
                continue
            said = answer(other, host, is_joining=True)
            is_early = self.fault is Fault.TAKES_ID_EARLY
            if isinstance(said, Welcome) and said.cluster_id and (is_early or is_published(said, host.incarnation)):
                joined = Host(host.place, host.incarnation, said.your_member, has_joined=True)
                yield f"{host.name} gets its id from {other.name}", world.having(joined)
            elif other.place not in host.empties and is_empty(answer(other, host), FLAGS[other.place].member_id):
                after = host._replace(empties=host.empties | {other.place})
                if len(after.empties) == len(FLAGS) - 1 or self.fault is Fault.MAJORITY_FOUNDS:
                    after = Host(host.place, host.incarnation, FLAGS[host.place].member_id)
                yield f"{other.name} tells {host.name} that it is empty", world.having(after)

    def _changes(self, world: World) -> Iterator[Step]:
        """A leader publishes a member, promotes a learner, or finds an empty node."""
        for leader in _able_to_change(world):
            linked = [host for host in world.hosts if host is leader or are_linked(leader, host)]
            if (published := _published(applied(leader), linked)) != applied(leader):
                yield f"{leader.name} publishes", world.having(_append(leader, published))
            elif (promoted := conf_change.next_voter(_view(world, leader))) is not None:
                yield f"{leader.name} promotes", world.having(_append(leader, promoted))
            for known, empty in _calls(world, leader):
                yield f"{leader.name} finds {empty.name} empty", self._replace(world, leader, known, empty)

    def _late_answers(self, world: World) -> Iterator[Step]:
        if world.late is not None:
            (place, known, empty) = world.late
            world = world._replace(late=None)
            if (leader := world.hosts[place]) in _able_to_change(world):
                known = rows(leader).get(known.id, known) if self.fault is Fault.STALE_EVIDENCE else known
                yield f"the answer of {empty.name} reaches {leader.name}", self._replace(world, leader, known, empty)
        elif world.late_answers < self.bounds.late_answers:
            for caller in (host for host in world.hosts if host.commit and runs(host)):
                for known, empty in _calls(world, caller):
                    after = world._replace(late=(caller.place, known, empty), late_answers=world.late_answers + 1)
                    yield f"{empty.name} answers {caller.name} on a slow link", after

    def _replace(self, world: World, leader: Host, known: Member, empty: Member) -> World:
        # The id follows from the entry's position, so that no two proposals draw the same.
        new_id = 100 * leader.term + len(leader.log)
        view = _view(world, leader)
        changed = conf_change.replace(evolve(view, active=view.active - {known.id}), known, empty, lambda: new_id)
        if changed is None:
            return world
        if any(host.incarnation == known.incarnation > empty.incarnation for host in world.hosts if host.id):
            raise Violation(f"{leader.name} replaces {known.name} by a disk that was lost before")
        if self.fault is Fault.VOTES_AT_ONCE:
            changed = evolve(changed, members=tuple(evolve(row, is_learner=False) for row in changed.members))
        return world.having(_append(leader, changed))

    def _losses(self, world: World) -> Iterator[Step]:
        if world.lost is not None:
            yield f"the lost disk of {world.lost.name} comes back", _lose(world._replace(lost=None), world.lost)
        if world.losses < len(self.bounds.places):
            host = world.hosts[self.bounds.places[world.losses]]
            may_return = self.bounds.returns and not world.losses
            lost = host._replace(leads=False, matched=frozenset(), empties=frozenset()) if may_return else world.lost
            empty = Host(host.place, len(FLAGS) + world.losses + 1)
            yield f"{host.name} loses its disk", _lose(world._replace(losses=world.losses + 1, lost=lost), empty)

    def check(self, world: World) -> None:
        """Raise `Violation` if a host has applied another history, or if a member counts before it has caught up."""
        for host in world.hosts:
            if host.log[: host.commit][: len(world.acknowledged)] != world.acknowledged[: host.commit]:
                raise Violation(f"{host.name} has committed another entry in the place of an acknowledged one")
            is_replacement = host.id and host.id != FLAGS[host.place].member_id
            if is_replacement and not host.log and any(host.id in configuration(one).voters for one in world.hosts):
                raise Violation(f"{host.name} counts in a quorum before it has caught up")

    def recover(self, world: World, recovering: set[World], way: list[str]) -> None:
        """Let all hosts run and reach each other. Raises `Violation` unless all end up as voters with one log."""
        if not world.must_recover:
            return
        way.append("from now on, all hosts reach each other")
        world = World(world.hosts, world.acknowledged, late=world.late)
        passed = []
        while world not in recovering and not _is_whole(world):
            passed.append(world)
            self.check(world)
            calm = self._late_answers(world) if world.late else ()
            calm = chain(calm, _appends(world), self._changes(world), self._arrivals(world), _operator(world))
            elections = () if any(host.leads for host in world.hosts) else _elections(world)
            step = next((step for step in chain(calm, elections) if step[1] != world), None)
            if step is None or len(passed) > _CALM_STEPS_MAX:
                raise Violation("all hosts run and reach each other, but they do not all become voters")
            text, world = step
            way.append(text)
        recovering.update(passed)


def _calls(world: World, caller: Host) -> Iterator[tuple[Member, Member]]:
    """Yield each member at whose URL an empty node answers, and what that says of itself."""
    for host in world.hosts:
        said = None if host.id else answer(host, caller)
        if isinstance(said, Welcome) and (empty := said.empty) is not None:
            yield from ((row, empty) for row in rows(caller).values() if row.peer_urls == empty.peer_urls)


def _view(world: World, leader: Host) -> conf_change.LeaderView:
    active = frozenset((leader.id, *(host.id for host in world.hosts if are_linked(leader, host))))
    match = dict.fromkeys(leader.matched, len(leader.log))
    return conf_change.LeaderView(applied(leader), active, match, len(leader.log), stuck=frozenset())


def _published(membership: Membership, hosts: tuple[Host, ...] | list[Host]) -> Membership:
    return conf_change.publish(membership, {host.id: (host.incarnation, host.name, ()) for host in hosts}) or membership


def _able_to_change(world: World) -> list[Host]:
    return [host for host in world.hosts if host.leads and host.commit == len(host.log)]


def _elections(world: World) -> Iterator[Step]:
    """A candidate wins with the vote of one other member. Its first entry founds the cluster, if its log has none."""
    for candidate, voter in permutations(world.hosts, 2):
        if candidate.leads or candidate.last < voter.last or not are_linked(candidate, voter):
            continue
        # A blank voter learns from the candidate's welcome that it is published.
        may_vote = candidate.commit or voter.id not in configuration(voter).blank
        if not may_vote or not configuration(candidate).has_quorum({candidate.id, voter.id}):
            continue
        if candidate.log[: len(world.acknowledged)] != world.acknowledged:
            raise Violation(f"{voter.name} can elect {candidate.name}, which lacks an acknowledged write")
        term = max(candidate.term, voter.term) + 1
        founded = None if candidate.log else _published(Membership(INITIAL), (candidate, voter))
        leader = _append(remember(candidate, voter)._replace(term=term, leads=True), founded)
        follower = remember(voter, candidate)._replace(term=term, leads=False, matched=frozenset())
        yield f"{voter.name} elects {candidate.name}", world.having(leader, follower)


def _appends(world: World) -> Iterator[Step]:
    for leader, other in permutations(world.hosts, 2):
        if leader.leads and other.id in rows(leader) and are_linked(leader, other):
            after = _send(leader, other)
            if after != (leader, other):
                yield f"{leader.name} sends to {other.name}", world.having(*after)


def _append(leader: Host, membership: Membership | None = None) -> Host:
    entry = Entry(leader.term, 0 if membership is None else number_of(membership))
    return leader._replace(log=(*leader.log, entry), matched=frozenset())


@cache
def _send(leader: Host, other: Host) -> tuple[Host, Host]:
    if other.term > leader.term:
        return leader._replace(term=other.term, leads=False, matched=frozenset()), other
    commit = max(other.commit, leader.commit)
    other = other._replace(term=leader.term, log=leader.log, commit=commit, leads=False, matched=frozenset())
    leader = leader._replace(matched=leader.matched | {other.id})
    if configuration(leader).has_quorum(leader.matched | {leader.id}):
        leader = leader._replace(commit=len(leader.log))
    return remember(leader, other), remember(other, leader)


def _lose(world: World, new: Host) -> World:
    """Return the world after a host has got another disk."""
    others = [host for host in world.hosts if host.place != new.place]
    # A member is gone as soon as its removal is proposed, even if its disk has come back.
    ids = {host.id for host in others}.difference(*(membership_in(host.log).removed for host in world.hosts))
    is_spare = all(host.commit and configuration(host).has_quorum(ids) for host in others)
    is_unfounded = not any(host.log for host in world.hosts)
    world, kept = world.having(new), world.acknowledged
    # Nothing is promised for entries that no disk has any more.
    while not any(host.log[: len(kept)] == kept for host in world.hosts):
        kept = kept[:-1]
    # A cluster that is founded after that has another id, and refuses every earlier disk.
    lost = world.lost if any(host.log for host in world.hosts) else None
    return world._replace(lost=lost, acknowledged=kept, must_recover=world.must_recover and (is_spare or is_unfounded))


def _operator(world: World) -> Iterator[Step]:
    """The operator empties the disk of a member that was removed, as its log says. A leader without a quorum ends."""
    for host in world.hosts:
        if host.id in membership_in(world.acknowledged).removed and not host.has_joined:
            yield f"the operator empties {host.name}", world.having(Host(host.place, 99))
        linked = {other.id for other in world.hosts if are_linked(host, other)}
        if host.leads and not configuration(host).has_quorum({host.id, *linked}):
            yield f"{host.name} steps down", world.having(host._replace(leads=False, matched=frozenset()))


def _is_whole(world: World) -> bool:
    ids = {host.id for host in world.hosts}
    return any(host.leads for host in world.hosts) and all(
        runs(host)
        and host.log[: host.commit] == host.log == world.acknowledged
        and configuration(host).voters - configuration(host).blank == ids
        for host in world.hosts
    )
