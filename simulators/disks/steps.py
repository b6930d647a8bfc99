"""The states of the model, the steps between them, and what must hold in each."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations, product
from typing import Final, NamedTuple

from attrs import frozen

from simulators.disks.member import IDS, NOWHERE, Disk, Entry, Fault, Member, changed, refusal_of, view
from simulators.disks.pairs import Violation, after_hello, answers, append, elect, meet, send

PAIRS: Final = tuple(combinations(IDS, 2))
WIPED: Final = 99
"""The incarnation of an empty disk."""


@frozen
class Bounds:
    """What may happen in one search. `rollbacks` names the members whose disks are rolled back, in this order."""

    entries: int
    """Elections, writes and publications of a new incarnation."""
    rollbacks: tuple[int, ...] = ()
    at_once: bool = False
    """Nothing happens between the first rollback and the last."""
    copies_first: bool = False
    """The copies are made before anything else happens. Otherwise each is made at any time."""
    restarts: int = 0
    """After the rollbacks. Before them, a restart only shows in the number of the start."""
    late_hellos: int = 0
    wiped: int = 0
    """A member whose disk may be emptied after the rollbacks."""
    grows: bool = False


class World(NamedTuple):
    """One state of the model."""

    members: tuple[Member, ...]
    links: frozenset[tuple[int, int]]
    acknowledged: tuple[Entry, ...]
    """The longest log that was ever committed."""
    copies: tuple[Disk | None, ...] = (None,) * len(IDS)
    late: tuple[Member, Member] | None = None
    """The sender and the receiver of a hello that is under way, as they were when it was sent."""
    entries: int = 0
    rollbacks: int = 0
    restarts: int = 0
    late_hellos: int = 0

    def having(self, *news: Member) -> World:
        """Return the world with these members. One with a new incarnation has lost its links."""
        members = list(self.members)
        acknowledged = self.acknowledged
        world = self
        for member in news:
            disk = member.disk
            if disk.incarnation != members[member.id - 1].disk.incarnation:
                world = world.cut_off(member.id)
            if disk.commit > len(acknowledged) and _agree(disk.log, acknowledged):
                acknowledged = disk.log[: disk.commit]
            members[member.id - 1] = member
        return World(tuple(members), world.links, acknowledged, *world[3:])

    def fingerprints_match(self, one: Member, other: Member) -> bool:
        """Tell whether two members have let each other in."""
        return (one.id, other.id) in self.links or (other.id, one.id) in self.links

    def cut_off(self, member: int) -> World:
        """Return the world after a member's links have ended."""
        late = None if self.late and member in (self.late[0].id, self.late[1].id) else self.late
        return self._replace(links=frozenset(pair for pair in self.links if member not in pair), late=late)


Step = tuple[str, World]
"""What happens, and the world after it."""


@frozen
class Protocol:
    """The protocol, with at most one fault."""

    bounds: Bounds
    fault: Fault = Fault.NONE

    def beginnings(self) -> Iterator[World]:
        """Yield a cluster of one, or one of three with each leader."""
        founders = IDS[:1] if self.bounds.grows else IDS
        log = tuple(Entry(1, member, 1) for member in founders)
        remembered = frozenset((1, *self.bounds.rollbacks))
        members = tuple(changed(Member(one, Disk(1, log, len(log)), remembered)) for one in IDS)
        # If nothing happens to n2 that could not happen to n3, it makes no difference which of the two leads.
        are_alike = 2 not in (*self.bounds.rollbacks, self.bounds.wiped) and not self.bounds.late_hellos
        for leader in founders[:2] if are_alike else founders:
            world = World(members, frozenset(PAIRS), log).having(changed(members[leader - 1], leads=True))
            while step := next(self.appends(world), None):
                _, world = step
            if self.bounds.copies_first:
                copied = (one.disk if one.id in self.bounds.rollbacks else None for one in world.members)
                world = world._replace(copies=tuple(copied))
            yield world

    def steps(self, world: World) -> Iterator[Step]:
        """Yield all that can happen next."""
        if self.bounds.at_once and 0 < world.rollbacks < len(self.bounds.rollbacks):
            yield from self._rollbacks(world)
            return
        yield from self.hellos(world)
        yield from self.appends(world)
        yield from self.growth(world)
        # An election checks its winner. That is done even if the bounds allow no more entries.
        elections = list(self.elections(world))
        if world.entries < self.bounds.entries:
            counted = world._replace(entries=world.entries + 1)
            yield from ((text, after._replace(entries=counted.entries)) for text, after in elections)
            yield from self.publications(counted)
            yield from ((f"n{one.id} takes a write", counted.having(append(one))) for one in world.members if one.leads)
        yield from self.count_again(world)
        yield from self.timeouts(world)
        yield from self._late_hellos(world)
        yield from self._rollbacks(world)
        yield from self._failures(world)

    # Hellos.

    def hellos(self, world: World) -> Iterator[Step]:
        """Two members without a link say hello, if one knows the other. While a hello is late, any link may break."""
        for pair in PAIRS:
            if pair in world.links and world.late is None:
                continue
            one = world.members[pair[0] - 1]
            other = world.members[pair[1] - 1]
            if other.id not in view(one).rows:
                one, other = other, one
            if other.id in view(one).rows:
                first, second, is_let_in = meet(one, other, self.fault)
                if first is not one or second is not other or is_let_in != (pair in world.links):
                    after = world.having(first, second)
                    links = after.links | {pair} if is_let_in else after.links - {pair}
                    yield f"n{one.id} dials n{other.id}", after._replace(links=links)

    def _late_hellos(self, world: World) -> Iterator[Step]:
        """The words of n1 arrive late: a hello after which it does not answer, or its answer to the probe."""
        if world.late is not None:
            (said, before) = world.late
            world = world._replace(late=None)
            for what, asked in (("hello", None), ("answer", before)):
                local = world.members[before.id - 1]
                code = refusal_of(local, said, asked, self.fault)
                sender, local = after_hello(world.members[0], local, said, code)
                yield f"the {what} of n1 reaches n{local.id}", world.having(sender, local)
                yield f"the {what} of n1 reaches n{local.id}, and the reply is lost", world.having(local)
        elif world.late_hellos < self.bounds.late_hellos:
            sender, local = world.members[:2]
            said = changed(Member(1, sender.disk, has_old_boot=sender.has_old_boot, is_published=sender.is_published))
            late = said, Member(local.id, Disk(acknowledged=local.disk.acknowledged))
            links = world.links - {(1, 2)}
            late_hellos = world.late_hellos + 1
            yield "n1 speaks to n2 on a slow link", world._replace(links=links, late=late, late_hellos=late_hellos)

    # Raft.

    def elections(self, world: World) -> Iterator[Step]:
        """A candidate wins, with the vote of one other member or as the only voter."""
        for candidate, voter in product(world.members, repeat=2):
            if voter is not candidate and not world.fingerprints_match(candidate, voter):
                continue
            absent = frozenset(IDS) - {candidate.id, voter.id}
            elected = elect(candidate, voter, self.fault) or elect(
                _without(world, candidate, absent), _without(world, voter, absent), self.fault
            )
            if elected:
                term = elected[1].disk.term
                if any(member.disk.last[0] == term for member in world.members):
                    raise Violation(f"n{voter.id} can elect n{candidate.id} as the second leader of term {term}")
                if not _has_all(world, candidate):
                    raise Violation(f"n{voter.id} can elect n{candidate.id}, which lacks an acknowledged write")
                after = world.having(*(changed(member, silent=frozenset()) for member in elected))
                yield f"n{voter.id} elects n{candidate.id}", after

    def appends(self, world: World) -> Iterator[Step]:
        """A leader sends its log or a heartbeat."""
        for leader in world.members:
            for other in world.members if leader.leads else ():
                if (
                    other.id in view(leader).rows
                    and world.fingerprints_match(leader, other)
                    and answers(other, self.fault)
                ):
                    first, second = send(leader, other)
                    if first is not leader or second is not other:
                        yield f"n{leader.id} sends to n{other.id}", world.having(first, second)

    def growth(self, world: World) -> Iterator[Step]:
        """A leader adds the next voter."""
        for leader in _able_to_change(world):
            if (added := len(view(leader).rows) + 1) in IDS:
                yield f"n{leader.id} adds n{added}", world.having(append(leader, added, 1))

    def publications(self, world: World) -> Iterator[Step]:
        """A leader publishes the new incarnation of a member that was rolled back."""
        for leader in _able_to_change(world):
            for other in world.members:
                if other.id in view(leader).rolled_back and view(other).is_rejoining:
                    published = append(leader, other.id, other.disk.incarnation)
                    yield f"n{leader.id} publishes n{other.id}", world.having(published)

    # Time.

    def count_again(self, world: World) -> Iterator[Step]:
        """A member lets all count (S35). In the model, it does not wait whether the others elect a leader."""
        for member in world.members if self.fault is not Fault.NEVER_COUNTS_AGAIN else ():
            seen = view(member)
            is_possible = seen.rolled_back and seen.rows.keys() - {member.id} <= seen.reachable
            if (
                is_possible
                and not member.counts_rolled_back
                and not any(has_quorum(world, one) for one in world.members)
            ):
                yield f"n{member.id} lets all count", world.having(changed(member, counts_rolled_back=True))

    def timeouts(self, world: World) -> Iterator[Step]:
        """A restarted member stops waiting for answers."""
        for member in world.members:
            if not member.has_waited and _is_guaranteed(world, member):
                yield f"n{member.id} stops waiting", world.having(changed(member, has_waited=True))

    # Failures.

    def _rollbacks(self, world: World) -> Iterator[Step]:
        to_come = self.bounds.rollbacks[world.rollbacks :]
        for member in world.members:
            name = f"n{member.id}"
            copies = list(world.copies)
            copy = world.copies[member.id - 1]
            if member.id in to_come and copy is None and member.id in view(member).rows:
                copies[member.id - 1] = member.disk
                yield f"the disk of {name} is copied", world._replace(copies=tuple(copies))
            elif to_come and member.id == to_come[0] and copy is not None:
                copies[member.id - 1] = copy if member.id in to_come[1:] else None
                after = world._replace(copies=tuple(copies), rollbacks=world.rollbacks + 1)
                for has_old_boot, which in ((False, "this"), (True, "an earlier")):
                    old = changed(member, disk=copy, has_old_boot=has_old_boot, is_intact=False, **_started(member))
                    yield from self._start(f"{name} is rolled back to the copy, made in {which} start", after, old)

    def _failures(self, world: World) -> Iterator[Step]:
        for member in world.members if world.rollbacks == len(self.bounds.rollbacks) else ():
            if world.restarts < self.bounds.restarts:
                after = world._replace(restarts=world.restarts + 1)
                yield from self._start(f"n{member.id} restarts", after, changed(member, **_started(member)))
            if member.id == self.bounds.wiped and member.disk.log:
                empty = changed(member, disk=Disk(incarnation=WIPED), is_intact=False, **_started(member))
                yield from self._start(f"n{member.id} is wiped", world, empty)

    def _start(self, text: str, world: World, member: Member) -> Iterator[Step]:
        world = world.cut_off(member.id).having(member)
        if self.fault is not Fault.INDEX_ALONE:
            world = world.having(*(changed(other, matched=other.matched - {member.id}) for other in world.members))
        # Nothing is promised if no disk has the writes any more, or before the cluster has three voters.
        has_grown = not self.bounds.grows or any(entry.member == IDS[-1] for entry in world.acknowledged[:-1])
        if has_grown and any(_has_all(world, other) for other in world.members):
            yield text, world

    # What must hold.

    def check(self, world: World) -> None:
        """Raise `Violation` if a member has applied another history, or could answer a read without a write."""
        for member in world.members:
            disk = member.disk
            if not _agree(disk.log[: disk.commit], world.acknowledged):
                raise Violation(f"n{member.id} has committed another entry in the place of an acknowledged one")
            if member.leads and disk.commit < len(world.acknowledged) and disk.place(disk.commit)[0] == disk.term:
                confirming = {
                    other.id
                    for other in world.members
                    if world.fingerprints_match(member, other)
                    and answers(other, self.fault)
                    and other.disk.term <= disk.term
                }
                if view(member).configuration.has_quorum(confirming | {member.id}):
                    raise Violation(f"a read at n{member.id} misses an acknowledged write")


def has_quorum(world: World, member: Member) -> bool:
    """Tell whether a member leads, and has links to a quorum."""
    linked = (other.id for other in world.members if world.fingerprints_match(member, other))
    return member.leads and view(member).configuration.has_quorum({member.id, *linked})


def _able_to_change(world: World) -> Iterator[Member]:
    return (member for member in world.members if member.leads and member.disk.commit == len(member.disk.log))


def _without(world: World, member: Member, absent: frozenset[int]) -> Member:
    """Return a member to which others have stopped answering, as far as the guarantee allows that."""
    after = changed(member, silent=absent, counts_rolled_back=False)
    return after if _is_guaranteed(world, after) else member


def _started(member: Member) -> dict[str, object]:
    """Return what a new process has in its memory."""
    ends = tuple(NOWHERE if other == member.id else None for other in IDS)
    cleared = dict.fromkeys(("leads", "has_waited", "counts_rolled_back", "is_published"), False)
    return {**cleared, "ends": ends}


def _agree(one: tuple[Entry, ...], other: tuple[Entry, ...]) -> bool:
    return one[: len(other)] == other[: len(one)]


def _has_all(world: World, member: Member) -> bool:
    return member.disk.log[: len(world.acknowledged)] == world.acknowledged


def _is_guaranteed(world: World, member: Member) -> bool:
    """Tell whether the guarantee holds if `member` goes on with those that it hears.

    They must have reported what it has forgotten: the acknowledged writes, and the terms. The others may be silent.
    """
    if member.is_intact or len(view(member).reachable) == len(IDS) - 1:
        return True
    reported_end = max([member.disk.last, *(member.ends[other - 1] or NOWHERE for other in view(member).reachable)])
    knows_terms = member.disk.term >= max(other.disk.term for other in world.members)
    return knows_terms and reported_end >= (world.acknowledged[-1].term, len(world.acknowledged))
