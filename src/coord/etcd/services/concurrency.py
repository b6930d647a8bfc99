"""etcd's Lock and Election services. They use the same requests as Go's `concurrency` package.

The key of a contender is `name/<lease in hex>`. The oldest key below `name/` owns the name, and each contender waits
for the one before it. So locks and elections work across all clients, including coord's own.
"""

from __future__ import annotations

from typing import Any, Final

from attrs import frozen

from coord.errors import ApiError
from coord.etcd.services.multi_step import Ask, AwaitChange, Gone, Program, Steps
from coord.etcd.services.unary import key_value
from coord.protocol.ops import Method, Op
from coord.types import EventType, SortOrder, SortTarget

_LEASE_S: Final = 60
"""The TTL for a caller without a lease. Nobody renews that lease."""
_CREATE, _MOD, _EQUAL, _GREATER = 1, 2, 0, 1
"""Codes of a compare."""


@frozen
class Place:
    """The key of a contender."""

    prefix: bytes
    key: bytes
    lease: int
    revision: int
    """The revision at which this call wrote the key."""
    create_revision: int
    is_first: bool


def _oldest(prefix: bytes) -> list[Any]:
    """Return the arguments of a range for the first contender."""
    return [prefix, _end(prefix), 1, 0, int(SortOrder.ASCEND), int(SortTarget.CREATE)]


def _end(prefix: bytes) -> bytes:
    return prefix[:-1] + b"0"


def _if_still(target: int, key: bytes, revision: int, operation: list[Any]) -> Ask:
    return Ask(Op.TXN, [[[target, _EQUAL, key, revision]], [operation], []])


def _enter(name: bytes, lease: int, value: bytes | None) -> Steps[Place]:
    """Create the contender's key.

    If the lease has one already, it keeps its place, and its value unless a new one is given.
    """
    if not lease:
        _, (lease, _) = yield Ask(Op.LEASE_GRANT, [_LEASE_S])
    prefix = name + b"/"
    key = b"%b%x" % (prefix, lease)
    look = [[int(Method.RANGE), [key]], [int(Method.RANGE), _oldest(prefix)]]
    put = [int(Op.PUT), [key, value or b"", lease]]
    # The key is always written. `_leave` then recognizes whether another call of the same contender came later.
    again = [int(Op.PUT), [key, value or b"", 0, False, value is None, True]]
    revision, (_, results) = yield Ask(Op.TXN, [[[_CREATE, _EQUAL, key, 0]], [put, *look], [again, *look]])
    (own,), (first,) = (result[0] for _, _, result in results[1:])
    return Place(prefix, key, lease, revision, own[1], first[0] == key)


def _await_turn(place: Place, lost: str) -> Steps[int]:
    """Wait until no older contender is left. Return the revision of that moment."""
    if place.is_first:
        return place.revision
    before = [place.prefix, _end(place.prefix), 1, 0, int(SortOrder.DESCEND), int(SortTarget.CREATE), False, True]
    before += [False, 0, 0, 0, place.create_revision - 1]
    look = [[int(Method.RANGE), before], [int(Method.RANGE), [place.key]]]
    while True:
        revision, (_, results) = yield Ask(Method.TXN, [[], look, []])
        rivals, own = (result[0] for _, _, result in results)
        if not own or own[0][1] != place.create_revision:
            raise ApiError(lost)
        if not rivals:
            return revision
        yield AwaitChange(rivals[0][0], revision + 1, only_deletes=True)


def _leave(place: Place) -> Steps[None]:
    """Remove the key of a call that was given up, if it still waits and no other call has written it since."""
    # S37: the last write may be that of an old call, which a slow member has held back. So only an older contender
    # proves that nobody takes this key for the owner's. None can appear later, and the delete is atomic with the proof.
    is_first = [_CREATE, _GREATER, place.prefix, place.create_revision - 1, _end(place.prefix)]
    delete = [int(Op.DELETE_RANGE), [place.key]]
    yield _if_still(_MOD, place.key, place.revision, [int(Op.TXN), [[is_first], [], [delete]]])


class _Contending(Program):
    """A call that waits until its key owns a name."""

    undoes = True

    def contend(self, name: bytes, lease: int, value: bytes | None, lost: str) -> Steps[tuple[Place, int]]:
        """Queue and wait. Return the key's place, and the revision at which it was seen to own the name."""
        place = yield from _enter(name, lease, value)
        if self.is_gone and place.revision != place.create_revision:
            # S37: this call came late, and its caller may wait with that key through another member.
            raise Gone
        try:
            return place, (yield from _await_turn(place, lost))
        except (ApiError, Gone) as error:
            self.refuse(error)
            yield from _leave(place)
            raise Gone from None


class Lock(_Contending):
    """Waits for a lock."""

    takes, gives = "LockRequest", "LockResponse"

    def steps(self, name: bytes, lease: int) -> Steps[None]:
        """See `Program`."""
        place, revision = yield from self.contend(name, lease, None, "mutex: session is expired")
        self.answer(revision, place.key)


class Unlock(Program):
    """Releases a lock, if it exists."""

    takes, gives = "UnlockRequest", "UnlockResponse"

    def steps(self, key: bytes) -> Steps[None]:
        """See `Program`."""
        revision, _ = yield Ask(Op.DELETE_RANGE, [key])
        self.answer(revision)


class Campaign(_Contending):
    """Waits until the caller is elected."""

    takes, gives = "CampaignRequest", "CampaignResponse"

    def steps(self, name: bytes, lease: int, value: bytes) -> Steps[None]:
        """See `Program`."""
        place, _ = yield from self.contend(name, lease, value, _NOT_LEADER)
        self.answer(place.revision, [name, place.key, place.create_revision, place.lease])


_NOT_LEADER: Final = "election: not leader"


def _known(leader: list[Any] | None) -> tuple[bytes, int]:
    if leader is None:
        raise ApiError('"leader" field must be provided')
    name, key, create_revision, lease = leader
    # S42: the key holds the name and the lease. If they contradict it, nobody knows which leader is meant.
    if not key.startswith(name) or (lease and not key.endswith(b"/%x" % lease)):
        raise ApiError("election: the leader's key is not that of its name and lease: send what Campaign answered")
    return key, create_revision


class Proclaim(Program):
    """Changes the value of a leader's key."""

    takes, gives = "ProclaimRequest", "ProclaimResponse"

    def steps(self, leader: list[Any] | None, value: bytes) -> Steps[None]:
        """See `Program`."""
        key, create_revision = _known(leader)
        put = [int(Op.PUT), [key, value, 0, False, False, True]]
        revision, (is_leader, _) = yield _if_still(_CREATE, key, create_revision, put)
        if not is_leader:
            raise ApiError(_NOT_LEADER)
        self.answer(revision)


class Resign(Program):
    """Ends a leadership, if it exists."""

    takes, gives = "ResignRequest", "ResignResponse"

    def steps(self, leader: list[Any] | None) -> Steps[None]:
        """See `Program`."""
        key, create_revision = _known(leader)
        revision, _ = yield _if_still(_CREATE, key, create_revision, [int(Op.DELETE_RANGE), [key]])
        self.answer(revision)


class Leader(Program):
    """Returns the current leader."""

    takes, gives = "LeaderRequest", "LeaderResponse"

    def steps(self, name: bytes) -> Steps[None]:
        """See `Program`."""
        revision, (found, _, _) = yield Ask(Method.RANGE, _oldest(name + b"/"))
        if not found:
            raise ApiError("election: no leader")
        self.answer(revision, key_value(found[0]))


class Observe(Program):
    """Returns the current leader, and each later one."""

    takes, gives = "LeaderRequest", "LeaderResponse"
    gives_many = True

    def steps(self, name: bytes) -> Steps[None]:
        """See `Program`."""
        prefix = name + b"/"
        while True:
            revision, (found, _, _) = yield Ask(Method.RANGE, _oldest(prefix))
            if not found:
                yield AwaitChange(prefix, revision + 1, _end(prefix))
            while found:
                self.send(self.gives, revision, key_value(found[0]))
                revision, events = yield AwaitChange(found[0][0], revision + 1)
                # After a delete, or if events are compacted, the new leader must be read.
                found = [pair for kind, pair, _ in events if kind == EventType.PUT]
