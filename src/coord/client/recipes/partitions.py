"""The protocol of a worker that shares partitions with others, as generators that do no I/O themselves.

Each partition has a key, and is owned by the worker whose lease is attached to that key. Only the owner deletes the
key, and only after its work on the partition has ended. That alone ensures that two workers never process one
partition. The computed shares only decide who takes a free partition, and who gives one up.

A worker reads the keys of the owners and workers once, and then keeps a copy of them current from a watch. The copy may
lag, so it only says what to try: a transaction takes a partition, and a linearizable read precedes the work on it.
"""

from __future__ import annotations

import zlib
from collections.abc import Container, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final

from attrs import define, field

from coord.client import op, requests
from coord.client.fence import KeyFence
from coord.client.recipes.lease.deadline import LeaseDeadline, call_until_lost
from coord.client.recipes.lease.keys import remove_key
from coord.client.recipes.lock.contender import Contender
from coord.client.recipes.lock.held import Held
from coord.client.recipes.views.cache.state import CacheState
from coord.client.recipes.workers.partitions.shares import Share, digest_of, names_to_take, shares_of
from coord.client.responses import ranges_of
from coord.client.steps import Steps, call
from coord.client.txn import Key, create_revision, lease_of, value
from coord.client.work_keys.records import checked_name
from coord.errors import CoordError, FenceLost
from coord.protocol.locks import LockKind
from coord.text.shell import for_shell
from coord.types import KeyValue, prefix_end

NAMES_MAX: Final = 10_000
MOVED: Final = "it was reassigned to another worker"
LEFT: Final = "its worker has left the group"
_WORKER: Final = b"worker-"
_OWNER: Final = b"owner/"
_LIST: Final = b"list-"
"""The prefix of the key with a worker's list of names, followed by its lease id. It ends in a dash, because with a
slash before the lease id the node would mistake these keys for the contenders of a lock."""
_BATCH: Final = 64
"""At most this many partitions are taken, read or released in one transaction."""


@define(eq=False)
class Worker(Contender):
    """One worker in a group that shares partitions. The value of its key is a checksum of its list of names."""

    names: Mapping[bytes, str] = field(kw_only=True)
    """The partition names that the program gave this worker, in sorted order. Each is indexed by its owner key, the
    key that records which worker owns the partition."""
    copy: CacheState = field(factory=CacheState, init=False)
    """The keys in `interval`. The caller of `next_changes` keeps them current, by `read` and then from a watch."""
    _taken_at: int = field(default=0, init=False)
    """The revision at which this worker last took partitions."""
    _running: dict[tuple[bytes, int], Contender] = field(factory=dict, init=False)
    """The partitions that this worker is currently working on, by owner key and fencing token."""
    _known: set[tuple[bytes, int]] = field(factory=set, init=False)
    """The owner keys and fencing tokens of this worker that a read has confirmed. This includes partitions that it
    is giving up, so that they are not mistaken for newly gained ones and started again."""
    _lists: dict[int, bytes] = field(factory=dict, init=False)
    """Each worker's stored list of names as of `_lists_revision`, by lease id. The lists can be long, so they are
    cached and each is read only once."""
    _lists_revision: int = field(default=0, init=False)
    _shared_by: list[KeyValue] = field(factory=list, init=False)
    """The membership keys of the workers among which the partitions were last divided. That division, `_shares`, is
    recomputed when these keys change."""
    _shares: list[Share] = field(factory=list, init=False)

    def __attrs_post_init__(self) -> None:
        self.key = b"%s%s%x" % (self.prefix, _WORKER, self.lease_deadline.lease)

    @property
    def fences_by_default(self) -> bool:
        """False, because the membership of a group protects nothing. Each partition fences its own work."""
        return False

    def held_keys(self) -> list[bytes]:
        """Return the owner keys of the partitions that this worker holds, as far as it knows."""
        return sorted(key for key, _ in self._known)

    def clone(self, lease_deadline: LeaseDeadline) -> Worker:
        """Return this worker itself. Unlike a lock's template, it is entered only once, and so needs no copy."""
        return self

    def enter(self, *, tries_once: bool = False) -> Steps[bool]:
        """Join the group, by putting this worker's membership key and its list of names."""
        lease = self.lease_deadline.lease
        puts = [op.put(self.key, self.value, lease=lease), op.put(self._list_key, self._own_list, lease=lease)]
        yield from self.put(requests.txn([], puts, []), False)
        if not (own := (yield from call_until_lost(self, requests.range_(self.key, {}, 0))).answer.kvs):
            raise self.key_deleted()
        self.create_revision = own[0].create_revision
        return True

    @property
    def interval(self) -> tuple[bytes, bytes]:
        """The start and the end of the keys of the owners and the workers. The long lists of names lie before it."""
        return self.prefix + _OWNER, prefix_end(self.prefix + _WORKER)

    @property
    def awaits_own_write(self) -> bool:
        """True while `copy` lacks the partitions that this worker has just taken."""
        return self.copy.revision < self._taken_at

    def read(self) -> Steps[None]:
        """Replace `copy` with the keys as they are now."""
        start, end = self.interval
        self.copy.replace((yield from call_until_lost(self, requests.range_(start, {"range_end": end}, 0))).answer)

    def next_changes(self) -> Steps[tuple[list[Contender], list[Contender]]]:
        """Act on `copy`, and return two lists: the partitions to stop working on, and those to start.

        If there are none, this takes free partitions, and nothing more can be done until `copy` has changed.
        """
        lease = self.lease_deadline.lease
        yield from self._divide()
        owners = [kv for kv in self.copy.kvs.values() if kv.key in self.names]
        own = {(kv.key, kv.create_revision) for kv in owners if kv.lease == lease}
        self._known &= own
        if to_stop := self._surplus():
            return to_stop, []
        if to_start := (yield from self._confirm(sorted(own - self._known))):
            return [], to_start
        # A copy that lacks this worker's last write would let it take more than its share.
        if not self.awaits_own_write:
            leases = {kv.key: kv.lease for kv in owners if kv.lease}
            wanted = [key for share in self._shares for key in names_to_take(lease, share, leases)]
            copies = {kv.key for kv in owners if not kv.lease}
            for at in range(0, len(wanted), _BATCH):
                yield from self._take(wanted[at : at + _BATCH], copies)
        return [], []

    def give_up(self, partition: Held) -> Steps[None]:
        """Delete the owner key of a partition whose work has ended, so that another worker can take it."""
        with suppress(FenceLost):
            yield from call_until_lost(
                self, requests.delete_key(partition.key, KeyFence(partition.key, partition.fence))
            )

    def leave(self) -> Steps[object]:
        """Leave the group, and release all of this worker's partitions.

        S26: the membership key is deleted first. The writes that take partitions are fenced by it, so any that is still
        in flight fails.
        """
        lease = self.lease_deadline.lease
        has_keys = yield from remove_key(self.key, lease)
        if has_keys:
            yield from remove_key(self._list_key, lease)
        while has_keys:
            found = yield from call(requests.range_(self.prefix + _OWNER, {"prefix": True}, 0))
            own = [kv for kv in found.answer.kvs if kv.lease == lease and kv.key in self.names]
            has_keys = False
            for some in (own[at : at + _BATCH] for at in range(0, len(own), _BATCH)):
                are_own = [create_revision(kv.key) == kv.create_revision for kv in some]
                reply = yield from call(requests.txn(are_own, [op.delete(kv.key) for kv in some], []))
                has_keys |= not reply.answer.succeeded
        return None

    @property
    def _list_key(self) -> bytes:
        return b"%s%s%x" % (self.prefix, _LIST, self.lease_deadline.lease)

    @property
    def _own_list(self) -> bytes:
        return b"".join(map(digest_of, self.names))

    def _divide(self) -> Steps[None]:
        """Compute the shares again if the workers in `copy` have changed."""
        workers = self._workers_in(self.copy.kvs.values())
        if workers == self._shared_by:
            return
        newcomers = sum(kv.mod_revision > self._lists_revision for kv in workers)
        known = self._lists | ((yield from self._read_new_lists(newcomers)) if newcomers else {})
        # The lists are read later than the copy, so this worker's keys may have gone in between.
        if self.lease_deadline.lease not in known:
            raise self.lost(f"{self.name} is lost: its list of names was deleted")
        self._lists = {kv.lease: known.get(kv.lease, b"") for kv in workers}
        self._lists_revision = self.copy.revision
        self._shared_by, self._shares = workers, shares_of(list(self.names), self._lists)

    def _read_new_lists(self, count: int) -> Steps[dict[int, bytes]]:
        """Return the lists of the `count` workers that are new in `copy`, by lease id."""
        lists = self.prefix + _LIST
        since = self._lists_revision + 1
        get = partial(op.get, lists, prefix=True, min_mod_revision=since, max_mod_revision=self.copy.revision)
        if count == 1:
            answer = (yield from call_until_lost(self, requests.txn([], [get()], []))).answer
            return {kv.lease: kv.value for kv in ranges_of(answer)[0].kvs}
        # Usually all workers have the same list. To send it once for a comparison is cheaper than to get it from each.
        own = self._own_list
        request = requests.txn([value(lists, prefix=True) == own], [get(keys_only=True)], [get()])
        answer = (yield from call_until_lost(self, request)).answer
        return {kv.lease: own if answer.succeeded else kv.value for kv in ranges_of(answer)[0].kvs}

    def _confirm(self, gained: Sequence[tuple[bytes, int]]) -> Steps[list[Contender]]:
        """Return the partitions among `gained` that this worker still owns, and count them as running.

        S20: ownership is concluded only from a linearizable read. The response to the write that took a partition may
        be lost or be an outdated replay, and an event may be of any age.
        """
        found: list[KeyValue] = []
        for at in range(0, len(gained), _BATCH):
            request = requests.txn([], [op.get(key) for key, _ in gained[at : at + _BATCH]], [])
            found += [kv for one in ranges_of((yield from call_until_lost(self, request)).answer) for kv in one.kvs]
        lease = self.lease_deadline.lease
        own: set[tuple[bytes, int]] = {(kv.key, kv.create_revision) for kv in found if kv.lease == lease}
        confirmed = {one: self._owner_of(*one) for one in gained if one in own}
        self._running |= confirmed
        self._known.update(confirmed)
        return list(confirmed.values())

    def _take(self, keys: Sequence[bytes], copies: Container[bytes]) -> Steps[None]:
        # S51: an owner key without a lease was left by a tool that copies keys, and confers no ownership. Delete it
        # before taking the partition, because a put would keep its old create revision, and so its old fencing token.
        if stale := [key for key in keys if key in copies]:
            are_copies = [lease_of(key) == 0 for key in stale]
            yield from call_until_lost(self, requests.txn(are_copies, [op.delete(key) for key in stale], []))
        are_free = [create_revision(key) == 0 for key in keys]
        puts = [op.put(key, lease=self.lease_deadline.lease) for key in keys]
        request = requests.txn(are_free, puts, [], fence=KeyFence(self.key, self.create_revision))
        if (answer := (yield from call_until_lost(self, request)).answer).succeeded:
            self._taken_at = answer.header.revision

    def _workers_in(self, kvs: Iterable[KeyValue]) -> list[KeyValue]:
        """Return the membership keys of the group's workers among `kvs`, the oldest first.

        Raises `LockLost` if this worker's own key is missing.
        """
        start = self.prefix + _WORKER
        workers = [kv for kv in kvs if kv.key.startswith(start) and kv.lease and kv.key == b"%s%x" % (start, kv.lease)]
        if all(kv.key != self.key for kv in workers):
            raise self.lost(f"{self.name} is lost: its key was deleted")
        return sorted(workers, key=lambda kv: kv.create_revision)

    def _surplus(self) -> list[Contender]:
        """Return the running partitions that are lost or beyond this worker's share, and count them as stopped."""
        running = [one for one in self._running if one in self._known]
        kept = set[tuple[bytes, int]]()
        for share in self._shares:
            keys = set(share.keys)
            kept.update([one for one in running if one[0] in keys][: share.counts[self.lease_deadline.lease]])
        return [self._running.pop(one) for one in tuple(self._running) if one not in kept]

    def _owner_of(self, key: bytes, fence: int) -> Contender:
        owner = Contender(self.lease_deadline, self.names[key], self.prefix, self.kind)
        owner.key = key
        owner.create_revision = fence
        return owner


class HeldName(Held):
    """The base class of an owned partition, for the async and the blocking client."""

    @property
    def name(self) -> str:
        """The partition's name, as it was given in the list of names."""
        return self._contender.name

    @property
    def key(self) -> bytes:
        """The partition's owner key, which is attached to the lease of the worker that owns it."""
        return self._contender.key

    @property
    def _loss_hint(self) -> str:
        # `coord explain` cannot find the owner by the partition's name alone, because its key begins with the group.
        return f"; to see who owns this partition, run: coord explain --lock {for_shell(self.key)}"

    def _is_loss(self, error: Exception) -> bool:
        """Return whether an error from the work function merely results from the loss of this partition.

        Such an error is ignored, so that the work on the other partitions continues.
        """
        is_of_coord = ExceptionGroup("", [error]).split(CoordError)[1] is None
        return is_of_coord and (self.is_lost or self._contender.is_fenced_off(error))


def worker_of(lease_deadline: LeaseDeadline, group: Key, names: Iterable[Key]) -> Worker:
    """Return a `Worker` for the group and its list of names. Raises `ValueError` or `TypeError` for invalid names."""
    group = checked_name(group, "the name of a group")
    if isinstance(names, str | bytes):
        raise TypeError("the partition names must be a list, not a single string")
    ordered = sorted(checked_name(name, "the name of a partition") for name in islice(names, NAMES_MAX + 1))
    if not 1 <= len(ordered) <= NAMES_MAX or len(set(ordered)) < len(ordered):
        raise ValueError(f"there must be 1 to {NAMES_MAX} partition names, without duplicates")
    prefix = group.encode() + b"/partitions/"
    checksum = b"%08x" % zlib.crc32("\n".join(ordered).encode())
    by_key = {prefix + _OWNER + name.encode(): name for name in ordered}
    return Worker(lease_deadline, f"the membership of group {group!r}", prefix, LockKind.PLAIN, checksum, names=by_key)
