"""etcd's Lock and Election services. They use the same keys as Go's `concurrency` package.

Each contender has the key `name/<lease in hex>`. The oldest key under `name/` owns the lock or the leadership, and the
other contenders wait in `node/locks/`. Callers of these services therefore share locks and elections with Go's client
and with coord's own.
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
"""The TTL of the lease that is granted when a caller supplies none. That lease is never renewed."""
_CREATE = 1
_MOD = 2
_EQUAL = 0
_GREATER = 1
_LEASE = 4
"""These five constants are etcd's codes for a transaction's compare: its targets (create, mod, lease) and operators."""


@frozen
class Contender:
    """A caller's entry in the queue for a lock or an election: its key, with the key's lease and revisions."""

    prefix: bytes
    key: bytes
    lease: int
    revision: int
    """The revision at which the current Lock or Campaign call put the caller's key."""
    create_revision: int


def _oldest(prefix: bytes) -> list[Any]:
    """Return the arguments of a range request for the oldest key under `prefix`, which is the current owner."""
    return [prefix, _end(prefix), 1, 0, int(SortOrder.ASCEND), int(SortTarget.CREATE)]


def _end(prefix: bytes) -> bytes:
    return prefix[:-1] + b"0"


def _if_unchanged(target: int, key: bytes, revision: int, operation: list[Any]) -> Request:
    return Request(Op.TXN, [[[target, _EQUAL, key, revision]], [operation], []])


def _enqueue(name: bytes, lease: int, value: bytes | None) -> Steps[Contender]:
    """Create the caller's key in the queue for `name`, and return it as a `Contender`.

    If this lease already has its key there, the key keeps its place in the queue, and its value unless a new one is
    given. A key of that name that is not attached to the lease keeps neither (S56).
    """
    if not lease:
        _, (lease, _) = yield Request(Op.LEASE_GRANT, [_LEASE_S])
    prefix = name + b"/"
    key = b"%b%x" % (prefix, lease)
    read = [int(Method.RANGE), [key]]
    put = [int(Op.PUT), [key, value or b"", lease]]
    # Write the key even if it already exists. Its mod revision then lets `_withdraw` detect whether a later call with
    # the same lease has taken over the key.
    again = [int(Op.PUT), [key, value or b"", 0, False, value is None, True]]
    is_contender = [_LEASE, _EQUAL, key, lease]
    revision, (_, results) = yield Request(Op.TXN, [[is_contender], [again, read], [put, read]])
    (own,) = results[1][2][0]
    return Contender(prefix, key, lease, revision, own[1])


def _await_turn(contender: Contender, lost: str) -> Steps[int]:
    """Wait until no older contender is left. Return the revision of that moment."""
    # S20: a serializable wait is safe here. This member has just applied this call's own write, so it needs no
    # ReadIndex round to be up to date.
    wait = LockWait(contender.key, contender.create_revision, int(LockKind.ETCD), 1, is_serializable=True)
    revision, (state, _) = yield wait
    if state != LockState.OWNED:
        raise ApiError(lost)
    return revision


def _withdraw(contender: Contender) -> Steps[None]:
    """Delete the key of a cancelled or failed call, unless the key owns the lock or another call has rewritten it."""
    # S37: an unchanged mod revision is not enough. A slow member may have delayed this call's write until after a retry
    # acquired the lock with the same key. So delete the key only if an older contender still exists, which proves that
    # the key never owned the lock. No older contender can appear later, and the check and the delete are one
    # transaction.
    is_first = [_CREATE, _GREATER, contender.prefix, contender.create_revision - 1, _end(contender.prefix)]
    delete = [int(Op.DELETE_RANGE), [contender.key]]
    yield _if_unchanged(_MOD, contender.key, contender.revision, [int(Op.TXN), [[is_first], [], [delete]]])


class _ConcurrencyCall(MultiStepCall):
    @staticmethod
    def error_status(error: ApiError) -> Status:
        """Report errors with the code UNKNOWN, as etcd's Lock and Election services do.

        UNAVAILABLE is kept, because only that code makes clients retry on another member.
        """
        status = status_of(error)
        return status if status.code == UNAVAILABLE else status._replace(code=UNKNOWN)


class _Contending(_ConcurrencyCall):
    """The base of `Lock` and `Campaign`: a call that queues a key, and waits until that key is the oldest."""

    cleans_up = True

    def contend(self, name: bytes, lease: int, value: bytes | None, lost: str) -> Steps[tuple[Contender, int]]:
        """Put the caller's key into the queue of the lock or election `name`, and wait until it is the oldest.

        Return the caller's `Contender`, and the revision at which it owned the lock or the leadership. `lost` is the
        error text for a key that is deleted while it waits.
        """
        contender = yield from _enqueue(name, lease, value)
        if self.is_gone and contender.revision != contender.create_revision:
            # S37: the caller has gone, and the key existed before this call. The caller may have retried through
            # another member and be waiting with the same key, so leave the key alone.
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
    """Releases a lock by deleting its key. It succeeds even if the key does not exist."""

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
    # S42: the leader's key contains the election's name and the lease. If the separate fields contradict the key, the
    # request is ambiguous, so refuse it.
    if not key.startswith(name) or (lease and not key.endswith(b"/%x" % lease)):
        raise ApiError(
            "election: the leader's key does not match its name and lease: pass the leader exactly as Campaign "
            "returned it"
        )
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
    """Gives up the leadership of an election. It succeeds without effect if the caller's key no longer exists."""

    request_type = "ResignRequest"
    response_type = "ResignResponse"

    def steps(self, leader: list[Any] | None) -> Steps[None]:
        key, create_revision = _parse_leader(leader)
        revision, _ = yield _if_unchanged(_CREATE, key, create_revision, [int(Op.DELETE_RANGE), [key]])
        self.answer(revision)


class Leader(_ConcurrencyCall):
    """Returns the current leader of an election."""

    request_type = "LeaderRequest"
    response_type = "LeaderResponse"

    def steps(self, name: bytes) -> Steps[None]:
        revision, (found, _, _) = yield Request(Method.RANGE, _oldest(name + b"/"))
        if not found:
            raise ApiError("election: no leader")
        self.answer(revision, key_value(found[0]))


class Observe(_ConcurrencyCall):
    """Streams the current leader of an election, and then every change of the leader or its value."""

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
                # If the leader's key was deleted, or its events were compacted, `found` is empty, and the outer loop
                # reads the new leader.
                found = [pair for kind, pair, _ in events if kind == EventType.PUT]
