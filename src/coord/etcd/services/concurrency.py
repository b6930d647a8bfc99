"""etcd's Lock and Election services. They use the same keys as Go's `concurrency` package.

The key of a contender is `name/<lease in hex>`. The oldest key below `name/` owns the name, and the others wait in
`node/locks/`. So the callers of these services share locks and elections with Go's client and with coord's own.
"""

from __future__ import annotations

from typing import Any, Final

from attrs import frozen

from coord.errors import ApiError
from coord.etcd.services.multi_step import AwaitChange, CallerGone, MultiStepCall, Request, Steps
from coord.etcd.services.unary import key_value
from coord.etcd.status import UNAVAILABLE, UNKNOWN, Status, status_of
from coord.protocol.locks import LockKind, LockState, LockWait
from coord.protocol.ops import Method, Op
from coord.types import EventType, SortOrder, SortTarget

_LEASE_S: Final = 60
"""The TTL for a caller without a lease. Nobody renews that lease."""
_CREATE = 1
_MOD = 2
_EQUAL = 0
_GREATER = 1
_LEASE = 4
"""Codes of a compare."""


@frozen
class Contender:
    """The key with which a caller waits for a lock or an election."""

    prefix: bytes
    key: bytes
    lease: int
    revision: int
    """The revision at which this call wrote the key."""
    create_revision: int


def _oldest(prefix: bytes) -> list[Any]:
    """Return the arguments of a range for the first contender."""
    return [prefix, _end(prefix), 1, 0, int(SortOrder.ASCEND), int(SortTarget.CREATE)]


def _end(prefix: bytes) -> bytes:
    return prefix[:-1] + b"0"


def _if_unchanged(target: int, key: bytes, revision: int, operation: list[Any]) -> Request:
    return Request(Op.TXN, [[[target, _EQUAL, key, revision]], [operation], []])


def _enqueue(name: bytes, lease: int, value: bytes | None) -> Steps[Contender]:
    """Create the contender's key.

    If the lease has one already, it keeps its place, and its value unless a new one is given. S56: a copy without the
    lease keeps neither.
    """
    if not lease:
        _, (lease, _) = yield Request(Op.LEASE_GRANT, [_LEASE_S])
    prefix = name + b"/"
    key = b"%b%x" % (prefix, lease)
    read = [int(Method.RANGE), [key]]
    put = [int(Op.PUT), [key, value or b"", lease]]
    # The key is always written. `_withdraw` then recognizes whether another call of the same contender came later.
    again = [int(Op.PUT), [key, value or b"", 0, False, value is None, True]]
    is_contender = [_LEASE, _EQUAL, key, lease]
    revision, (_, results) = yield Request(Op.TXN, [[is_contender], [again, read], [put, read]])
    (own,) = results[1][2][0]
    return Contender(prefix, key, lease, revision, own[1])


def _await_turn(contender: Contender, lost: str) -> Steps[int]:
    """Wait until no older contender is left. Return the revision of that moment."""
    # S20: this member has just applied the write of this call, so its state needs no ReadIndex.
    wait = LockWait(contender.key, contender.create_revision, int(LockKind.ETCD), 1, is_serializable=True)
    revision, (state, _) = yield wait
    if state != LockState.OWNED:
        raise ApiError(lost)
    return revision


def _withdraw(contender: Contender) -> Steps[None]:
    """Remove the key of a call that was cancelled, if it still waits and no other call has written it since."""
    # S37: the last write may be that of an old call, which a slow member has held back. So only an older contender
    # proves that nobody takes this key for the owner's. None can appear later, and the delete is atomic with the proof.
    is_first = [_CREATE, _GREATER, contender.prefix, contender.create_revision - 1, _end(contender.prefix)]
    delete = [int(Op.DELETE_RANGE), [contender.key]]
    yield _if_unchanged(_MOD, contender.key, contender.revision, [int(Op.TXN), [[is_first], [], [delete]]])


class _ConcurrencyCall(MultiStepCall):
    @staticmethod
    def error_status(error: ApiError) -> Status:
        """As in etcd, errors have no code of their own here. But clients retry elsewhere only after UNAVAILABLE."""
        status = status_of(error)
        return status if status.code == UNAVAILABLE else status._replace(code=UNKNOWN)


class _Contending(_ConcurrencyCall):
    """A call that waits until its key owns a name."""

    cleans_up = True

    def contend(self, name: bytes, lease: int, value: bytes | None, lost: str) -> Steps[tuple[Contender, int]]:
        """Queue and wait. Return the contender, and the revision at which it was seen to own the name."""
        contender = yield from _enqueue(name, lease, value)
        if self.is_gone and contender.revision != contender.create_revision:
            # S37: this call came late, and its caller may wait with that key through another member.
            raise CallerGone
        try:
            return contender, (yield from _await_turn(contender, lost))
        except (ApiError, CallerGone) as error:
            self.send_error(error)
            yield from _withdraw(contender)
            raise CallerGone from None


class Lock(_Contending):
    """Waits for a lock."""

    request_type = "LockRequest"
    response_type = "LockResponse"

    def steps(self, name: bytes, lease: int) -> Steps[None]:
        contender, revision = yield from self.contend(name, lease, None, "mutex: session is expired")
        self.answer(revision, contender.key)


class Unlock(_ConcurrencyCall):
    """Releases a lock, if it exists."""

    request_type = "UnlockRequest"
    response_type = "UnlockResponse"

    def steps(self, key: bytes) -> Steps[None]:
        revision, _ = yield Request(Op.DELETE_RANGE, [key])
        self.answer(revision)


class Campaign(_Contending):
    """Waits until the caller is elected."""

    request_type = "CampaignRequest"
    response_type = "CampaignResponse"

    def steps(self, name: bytes, lease: int, value: bytes) -> Steps[None]:
        contender, _ = yield from self.contend(name, lease, value, _NOT_LEADER)
        self.answer(contender.revision, [name, contender.key, contender.create_revision, contender.lease])


_NOT_LEADER: Final = "election: not leader"


def _parse_leader(leader: list[Any] | None) -> tuple[bytes, int]:
    if leader is None:
        raise ApiError('"leader" field must be provided')
    name, key, create_revision, lease = leader
    # S42: the key holds the name and the lease. If they contradict it, nobody knows which leader is meant.
    if not key.startswith(name) or (lease and not key.endswith(b"/%x" % lease)):
        raise ApiError("election: the leader's key is not that of its name and lease: send what Campaign answered")
    return key, create_revision


class Proclaim(_ConcurrencyCall):
    """Changes the value of a leader's key."""

    request_type = "ProclaimRequest"
    response_type = "ProclaimResponse"

    def steps(self, leader: list[Any] | None, value: bytes) -> Steps[None]:
        key, create_revision = _parse_leader(leader)
        put = [int(Op.PUT), [key, value, 0, False, False, True]]
        revision, (is_leader, _) = yield _if_unchanged(_CREATE, key, create_revision, put)
        if not is_leader:
            raise ApiError(_NOT_LEADER)
        self.answer(revision)


class Resign(_ConcurrencyCall):
    """Ends a leadership, if it exists."""

    request_type = "ResignRequest"
    response_type = "ResignResponse"

    def steps(self, leader: list[Any] | None) -> Steps[None]:
        key, create_revision = _parse_leader(leader)
        revision, _ = yield _if_unchanged(_CREATE, key, create_revision, [int(Op.DELETE_RANGE), [key]])
        self.answer(revision)


class Leader(_ConcurrencyCall):
    """Returns the current leader."""

    request_type = "LeaderRequest"
    response_type = "LeaderResponse"

    def steps(self, name: bytes) -> Steps[None]:
        revision, (found, _, _) = yield Request(Method.RANGE, _oldest(name + b"/"))
        if not found:
            raise ApiError("election: no leader")
        self.answer(revision, key_value(found[0]))


class Observe(_ConcurrencyCall):
    """Returns the current leader, and each later one."""

    request_type = "LeaderRequest"
    response_type = "LeaderResponse"
    is_server_streaming = True

    def steps(self, name: bytes) -> Steps[None]:
        prefix = name + b"/"
        while True:
            revision, (found, _, _) = yield Request(Method.RANGE, _oldest(prefix))
            if not found:
                yield AwaitChange(prefix, revision + 1, _end(prefix))
            while found:
                self.send(self.response_type, revision, key_value(found[0]))
                revision, events = yield AwaitChange(found[0][0], revision + 1)
                # After a delete, or if events are compacted, the new leader must be read.
                found = [pair for kind, pair, _ in events if kind == EventType.PUT]
