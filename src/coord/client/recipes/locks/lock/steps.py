"""The steps of locks, read-write locks, semaphores and elections. Pure.

A contender is a key with its session's lease. The create revisions of the keys say who came first. The node answers a
contender when it owns the name. `before_0_3.py` has the steps for nodes that cannot do that.

| kind | key | owns the name when |
| --- | --- | --- |
| lock, election | `name/<lease>` | nobody is ahead in `name/` |
| semaphore | `name/<lease>` | fewer than `permits` are ahead in `name/` |
| read lock | `name/read/<lease>` | nobody is ahead in `name/write/` |
| write lock | `name/write/<lease>` | nobody is ahead in either |

The node also lets a contender wait for older ones of another kind with the same name (`mvcc/sessions/rivals.py`).
"""

from __future__ import annotations

from contextlib import suppress
from itertools import takewhile
from typing import TYPE_CHECKING, ClassVar, Final

from attrs import define, evolve, field

from coord.client import op, requests
from coord.client.core.calls import LockWait
from coord.client.fence import KeyFence
from coord.client.program.arguments import wrong_type
from coord.client.program.lazy import LazyModule
from coord.client.recipes.locks.lease.claims import remove_key
from coord.client.recipes.locks.lease.deadline import LeaseDeadline, call_until_lost, call_with_lease
from coord.client.recipes.locks.lock.before_0_3 import WaitByWatches
from coord.client.requests import Answer, LockStatus, RangeOptions, Request
from coord.client.responses import RangeResponse
from coord.client.steps import AwaitChange, Reply, Steps, call
from coord.client.txn import Key, Operation, create_revision, integer, key_bytes, value_bytes
from coord.errors import (
    ApiError,
    ClientError,
    CoordError,
    FenceLost,
    LeadershipLost,
    LockLost,
    LockTaken,
    LockTimeout,
    NotFound,
    OwnershipLost,
    Unimplemented,
)
from coord.helpers.printable import printable
from coord.protocol.locks import (
    READ,
    WRITE,
    LockKind,
    LockState,
    contender_key,
    interval_of,
    is_contender,
    name_of,
    rivals_of,
)
from coord.types import KeyValue, Revision, SortOrder, SortTarget

if TYPE_CHECKING:
    from coord.client.admin import locks as admin_locks
else:
    admin_locks = LazyModule("coord.client.admin.locks")

_PLAIN: Final = int(LockKind.PLAIN)
_GROWTH: Final = 8
"""If keys that are no contenders fill a read, the next read is larger by this factor."""
_DELETE_TIMEOUT_S: Final = 0.5
"""An owner that has lost its name learns of it only after this delete."""


@define(eq=False)
class Contender:
    """An attempt of a session to own a name."""

    lease_deadline: LeaseDeadline
    name: str
    """Its kind and name, for messages."""
    prefix: bytes
    kind: int
    """A `LockKind`."""
    value: bytes = b""
    permits: int = 1
    """How many may own the name at the same time."""
    lost: type[OwnershipLost] = LockLost
    """The error that reports a loss."""
    given_name: Key = field(default=b"", kw_only=True)
    """The name of a lock, as the program wrote it."""
    is_exclusive: bool = field(default=False, kw_only=True)
    """True for a lock or a write lock. The tasks of a session take turns for those (S25)."""
    create_revision: int = field(default=0, init=False)
    """The create revision of its key, once known: the fence of an owner (S27)."""
    key: bytes = field(init=False)
    outage: CoordError | None = field(default=None, init=False)
    is_owner: bool = field(default=False, init=False)
    """True once its block has begun."""
    _node_wait: LockWait | None = field(default=None, init=False)
    _has_waited: bool = field(default=False, init=False)
    taken: ClassVar[type[LockTimeout]] = LockTaken
    """The error of a wait that has ended although the cluster answers."""
    advice: ClassVar[str] = "use a session for each task, as client.read_lock and client.semaphore do"

    def __attrs_post_init__(self) -> None:
        self.key = contender_key(self.prefix, self.lease_deadline.lease)

    def held_keys(self) -> list[bytes]:
        """Return the keys that it owns. A waiter has none."""
        return [self.owner_key] if self.is_owner else []

    def clone(self, lease_deadline: LeaseDeadline) -> Contender:
        """Return a new contender like this one, under the current lease of its session."""
        return Contender(
            lease_deadline,
            self.name,
            self.prefix,
            self.kind,
            self.value,
            self.permits,
            self.lost,
            given_name=self.given_name,
            is_exclusive=self.is_exclusive,
        )

    def renamed(self, name: Key) -> Contender:
        """Return a template like this one of a lock, for another name."""
        title = self.name.removesuffix(_quoted(self.given_name)) + _quoted(name)
        prefix = _prefix_of(name) + self.prefix.removeprefix(_prefix_of(self.given_name))
        return evolve(self, name=title, prefix=prefix, given_name=name)

    @property
    def has_waited(self) -> bool:
        """True once a node has said that others are ahead."""
        return self._has_waited or (self._node_wait is not None and self._node_wait.is_queued)

    @property
    def owner_key(self) -> bytes:
        """The key that its fence is on."""
        return self.key

    @property
    def rivals(self) -> tuple[bytes, ...]:
        """The prefixes of the contenders that go first if they came first."""
        return rivals_of(self.prefix, self.kind)

    def enter(self, *, tries_once: bool = False, on_node: bool = False) -> Steps[bool]:
        """Queue, and wait until it owns the name. With `tries_once`, return False if it does not own it at once.

        `on_node` says that the node probably can wait. Raises `SessionLost`, or the error in `lost`, if it cannot own
        the name any more. In any case, `leave` removes the key.
        """
        revision = yield from (self._enter_on_node(tries_once) if on_node else WaitByWatches(self, tries_once).enter())
        # Another contender that read after this one's put may have seen it waiting.
        if revision > self.create_revision and self.permits > 1:
            # This shows those who watch behind it that they have moved up; see `WaitByWatches._change_to_await`.
            touch = requests.put(self.key, b"", 0, False, True, True, KeyFence(self.key, self.create_revision))
            try:
                yield from self.send(touch, tries_once)
            except FenceLost:
                raise self.key_deleted() from None
        return revision > 0

    def leave(self) -> Steps[object]:
        """Remove the key. If its put is still in flight, that is applied before this delete, or never."""
        return remove_key(self.key, self.lease_deadline.lease)

    def release(self) -> Request[None]:
        """Return the delete of an owner's key, for a release that does not wait.

        S26: it may arrive after the session's next put. The guard spares a newer key, and `enter` keeps no older one.
        """
        self.lease_deadline.has_released_early = True
        return requests.delete_key(self.key, KeyFence(self.key, self.create_revision))

    def watch_key(self) -> Steps[str]:
        """Wait until an owner's key is no longer its own, and return why (S25)."""
        since = self.create_revision + 1
        while True:
            # A put counts too. It can take the lease from the key of a claim, and below cluster version 6 from any key.
            yield AwaitChange(self.owner_key, since)
            read = requests.range_(self.owner_key, {"keys_only": True}, 0)
            found = (yield from call_with_lease(self.lease_deadline, read)).answer
            if not found.kvs or found.kvs[0].create_revision != self.create_revision:
                return "its key was deleted"
            if found.kvs[0].lease != self.lease_deadline.lease:
                # S27: the cluster accepts the fence until the key is gone, and a thread may stay in its block for long.
                # If this delete fails, `leave` removes the key.
                delete = requests.delete_key(self.owner_key, KeyFence(self.owner_key, self.create_revision))
                with suppress(CoordError):
                    yield from call(delete, _DELETE_TIMEOUT_S)
                return "somebody has put its key without its lease"
            since = found.header.revision + 1

    def proclaim(self, value: bytes) -> Steps[Revision]:
        """Change the value of an owner's key. Raises `FenceLost` if it is no longer the owner's."""
        # Without the guard, the put could create a deleted key again, and so queue behind the next owner.
        put = requests.put(self.key, value, 0, False, False, True, KeyFence(self.key, self.create_revision))
        reply = yield from call_until_lost(self, put)
        self.value = value
        return reply.answer.header.revision

    def find_owner(self) -> Steps[KeyValue | None]:
        """Return the first contender, if the others leave no room for this one."""
        options: RangeOptions = {"sort_target": SortTarget.CREATE, "sort_order": SortOrder.ASCEND}
        _, _, found = yield from self.read_contenders(options, self.permits, keys_only=False)
        ahead = list(takewhile(lambda kv: kv.key != self.key, sorted(found, key=lambda kv: kv.create_revision)))
        return ahead[0] if len(ahead) >= self.permits else None

    def describe_owner(self) -> Steps[str]:
        """Return who has the name, for a message, or an empty string if nobody has it."""
        if (owner := (yield from self.find_owner())) is None:
            return (yield from self._describe_other_kind()) if self.has_waited else ""
        key = owner.key.decode("utf-8", "backslashreplace")
        text = f"{key} has it{f', {owner.value[:100]!r}' if owner.value else ''}"
        with suppress(ApiError, ClientError):
            reply = yield from self.send(requests.lease_time_to_live(owner.lease, False), tries_once=True)
            if reply.answer.holder is not None:
                return f"{text}; its holder is {printable(str(reply.answer.holder))}"
        return text

    def _describe_other_kind(self) -> Steps[str]:
        """Only the node tells the kinds of a name apart."""
        with suppress(ApiError):
            question = admin_locks.holder(name_of(self.prefix, self.kind)[:-1])
            first = (yield from self.send(question, tries_once=True)).answer
            if first is not None and first.key != self.key:
                holder = f"; its holder is {printable(str(first.lease.holder))}" if first.lease.holder else ""
                return f"{first.key.decode('utf-8', 'backslashreplace')} has it as another kind of lock{holder}"
        return ""

    def is_fenced_off(self, error: BaseException | None) -> bool:
        """Return whether the cluster refused a write because this contender is no longer the owner."""
        if isinstance(error, BaseExceptionGroup):
            return any(map(self.is_fenced_off, error.exceptions))
        return isinstance(error, FenceLost) and error.details[:2] == (self.owner_key, self.create_revision)

    # -- waiting on the node

    def _enter_on_node(self, tries_once: bool) -> Steps[int]:
        """Return the revision at which it owned the name, or 0."""
        put = requests.queue_and_wait(
            self.key, self.value, self.lease_deadline.lease, self.kind, self.permits, tries_once
        )
        self._node_wait = put.lock_wait
        status: LockStatus = (yield from self.put(put, tries_once)).answer
        while status.state in (None, LockState.ABSENT):
            # S26: the put may have found a key that was released, and whose delete is still on its way. Only a key
            # that this put has created is safe from that, and an older node does not say so.
            yield from self.remove_up_to(status.revision, tries_once)
            if status.state is None:
                return (yield from WaitByWatches(self, tries_once).enter())
            status = (yield from self.put(put, tries_once)).answer
        self.create_revision = status.create_revision
        while status.state == LockState.QUEUED:
            # The wait has ended without an answer, for example with its connection. The key keeps its place.
            again = requests.lock_wait(self.key, self.create_revision, self.kind, self.permits, tries_once)
            self._node_wait = again.lock_wait
            self._has_waited = True
            try:
                status = (yield from self.send(again, tries_once)).answer
            except Unimplemented:
                return (yield from WaitByWatches(self, tries_once).until_owned())
        if status.state == LockState.OWNED:
            return status.revision
        if status.state == LockState.BEHIND:
            self._has_waited = True
            return 0
        raise self.key_deleted()

    def remove_up_to(self, revision: int, tries_once: bool) -> Steps[None]:
        """Delete the key unless it is newer than `revision`. If the caller gives up, this delete may come late too."""
        is_old = create_revision(self.key) < revision + 1
        yield from self.send(requests.txn([is_old], [op.delete(self.key)], []), tries_once)

    # -- reads and writes, also for other ways to wait

    def read_contenders(
        self, options: RangeOptions, needed: int, *, keys_only: bool, tries_once: bool = True
    ) -> Steps[tuple[int, RangeResponse, list[KeyValue]]]:
        """Read the own key, and the first `needed` contenders below each rival prefix, at one revision."""
        limit = needed
        while True:
            gets = [op.get(self.key, keys_only=True), *self._gets(options, limit, keys_only=keys_only)]
            reply = yield from self.send(requests.txn([], gets, []), tries_once)
            own, *pages = [one for one in reply.answer.responses if isinstance(one, RangeResponse)]
            found = [
                [kv for kv in page.kvs if is_contender(prefix, kv)]
                for prefix, page in zip(self.rivals, pages, strict=True)
            ]
            if all(len(some) >= needed or not page.more for some, page in zip(found, pages, strict=True)):
                return reply.answer.header.revision, own, [kv for some in found for kv in some]
            limit *= _GROWTH

    def _gets(self, order: RangeOptions, limit: int, *, keys_only: bool) -> list[Operation]:
        options = order.copy()
        gets = []
        for start, end in map(interval_of, self.rivals):
            options |= {"range_end": end, "limit": limit, "keys_only": keys_only}
            gets.append(op.get(start, **options))
        return gets

    def key_deleted(self) -> OwnershipLost:
        """Return the error of a contender that has lost its place."""
        return self.lost(f"{self.name} cannot be acquired: the key of this contender was deleted while it waited")

    def put(self, request: Request[Answer], tries_once: bool) -> Steps[Reply[Answer]]:
        """Send a write that needs the lease. Raises `SessionLost` if the cluster has ended the lease."""
        try:
            return (yield from self.send(request, tries_once))
        except NotFound:
            self.lease_deadline.note_ended()
            self.lease_deadline.check()
            raise

    def send(self, request: Request[Answer], tries_once: bool) -> Steps[Reply[Answer]]:
        """Send a request. Unless it tries once, an outage only delays the answer."""
        if tries_once:
            return call_with_lease(self.lease_deadline, request, waits_out_outage=False)
        return call_until_lost(self, request)


def _prefix_of(name: Key) -> bytes:
    try:
        return key_bytes(name) + b"/"
    except TypeError:
        raise wrong_type("name", "str or bytes", name) from None


def _quoted(name: Key) -> str:
    return repr(name if isinstance(name, str) else name.decode("utf-8", "backslashreplace"))


def lock_of(lease_deadline: LeaseDeadline, name: Key, value: bytes = b"") -> Contender:
    """Return a contender for a lock."""
    prefix = _prefix_of(name)
    return Contender(
        lease_deadline, f"lock {_quoted(name)}", prefix, _PLAIN, value_bytes(value), given_name=name, is_exclusive=True
    )


def election_of(lease_deadline: LeaseDeadline, name: Key, value: bytes) -> Contender:
    """Return a candidate of an election."""
    prefix = _prefix_of(name)
    title = f"election {_quoted(name)}"
    return Contender(lease_deadline, title, prefix, int(LockKind.ELECTION), value_bytes(value), lost=LeadershipLost)


def semaphore_of(lease_deadline: LeaseDeadline, name: Key, permits: int, value: bytes = b"") -> Contender:
    """Return a contender for one of the permits of a semaphore."""
    if integer(permits, "permits") < 1:
        raise ValueError(f"a semaphore has at least one permit, not {permits}")
    prefix = _prefix_of(name)
    return Contender(
        lease_deadline, f"semaphore {_quoted(name)}", prefix, _PLAIN, value_bytes(value), permits, given_name=name
    )


def read_lock_of(lease_deadline: LeaseDeadline, name: Key, value: bytes = b"") -> Contender:
    """Return a contender for a share of a read-write lock."""
    prefix = _prefix_of(name)
    return Contender(
        lease_deadline,
        f"read lock {_quoted(name)}",
        prefix + READ,
        int(LockKind.READ),
        value_bytes(value),
        given_name=name,
    )


def write_lock_of(lease_deadline: LeaseDeadline, name: Key, value: bytes = b"") -> Contender:
    """Return a contender for the whole of a read-write lock."""
    prefix = _prefix_of(name)
    return Contender(
        lease_deadline,
        f"write lock {_quoted(name)}",
        prefix + WRITE,
        int(LockKind.WRITE),
        value_bytes(value),
        given_name=name,
        is_exclusive=True,
    )
