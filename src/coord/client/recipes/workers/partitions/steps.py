"""The steps of a worker that shares names with others. Pure.

A name's owner is the lease of its key. Only that worker deletes the key, and only after its work has ended. This alone
keeps two workers from one name. The shares decide only who takes a free name, and who gives one up.
"""

from __future__ import annotations

import zlib
from collections.abc import Container, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

from attrs import define, field

from coord.client import op, requests
from coord.client.fence import KeyFence
from coord.client.layout.records import checked_name
from coord.client.program.log import LOG
from coord.client.recipes.locks.lease.claims import remove_key
from coord.client.recipes.locks.lease.deadline import LeaseDeadline, call_until_lost
from coord.client.recipes.locks.lock.state import Held
from coord.client.recipes.locks.lock.steps import Contender
from coord.client.recipes.workers.partitions.shares import Share, digest_of, names_to_take, shares_of
from coord.client.responses import ranges_of
from coord.client.steps import AwaitChange, Pause, Steps, call
from coord.client.txn import Key, create_revision, lease_of
from coord.errors import CoordError, FenceLost
from coord.protocol.locks import LockKind
from coord.types import KeyValue, prefix_end

NAMES_MAX: Final = 10_000
MOVED: Final = "it goes to another worker"
LEFT: Final = "its worker has left"
_WORKER: Final = b"worker-"
_OWNER: Final = b"owner/"
_LIST: Final = b"list-"
"""With a slash before the lease, the node would take these keys for the contenders of a lock."""
_BATCH: Final = 64
"""The names in one transaction."""
_GATHER_S: Final = 0.05
"""After a join, all workers write at once. With this pause, one read sees many of those writes."""


@define(eq=False)
class Worker(Contender):
    """A member of a group. Its value is a checksum of the names."""

    names: Mapping[bytes, str] = field(kw_only=True)
    """The names by their keys, in order."""
    _running: dict[tuple[bytes, int], Contender] = field(factory=dict, init=False)
    """The names that it works on, by key and fence."""
    _known: set[tuple[bytes, int]] = field(factory=set, init=False)
    """Its keys at the last read. Those that it is giving up must not be started again."""
    _lists: dict[int, bytes] = field(factory=dict, init=False)
    """Each worker's list as of `_lists_revision`; empty for a worker of 0.4. They are long, so each is read once."""
    _lists_revision: int = field(default=0, init=False)
    _shared_by: list[KeyValue] = field(factory=list, init=False)
    """The workers for which `_shares` was computed."""
    _shares: list[Share] = field(factory=list, init=False)
    _has_warned: bool = field(default=False, init=False)

    def __attrs_post_init__(self) -> None:
        self.key = b"%s%s%x" % (self.prefix, _WORKER, self.lease_deadline.lease)

    def held_keys(self) -> list[bytes]:
        """Return the keys of its partitions."""
        return sorted(key for key, _ in self._known)

    def clone(self, lease_deadline: LeaseDeadline) -> Worker:
        """Return itself, because a worker is entered only once."""
        return self

    def enter(self, *, tries_once: bool = False, on_node: bool = False) -> Steps[bool]:
        """Join the group."""
        lease = self.lease_deadline.lease
        puts = [op.put(self.key, self.value, lease=lease), op.put(self._list_key, self._own_list, lease=lease)]
        yield from self.put(requests.txn([], puts, []), False)
        if not (own := (yield from call_until_lost(self, requests.range_(self.key, {}, 0))).answer.kvs):
            raise self.key_deleted()
        self.create_revision = own[0].create_revision
        return True

    def next_changes(self) -> Steps[tuple[list[Contender], list[Contender]]]:
        """Wait until there is work to stop or to start, and return the names of both kinds."""
        lease = self.lease_deadline.lease
        while True:
            revision, owners = yield from self._read()
            # S20: only a read says what it owns. The answer to a take may be lost, or old.
            to_stop, to_start = self._update([kv for kv in owners if kv.lease == lease])
            if to_stop or to_start:
                return to_stop, to_start
            leases = {kv.key: kv.lease for kv in owners if kv.lease}
            wanted = [key for share in self._shares for key in names_to_take(lease, share, leases)]
            copies = {kv.key for kv in owners if not kv.lease}
            for at in range(0, len(wanted), _BATCH):
                yield from self._take(wanted[at : at + _BATCH], copies)
            if not wanted:
                yield AwaitChange(self.prefix, revision + 1, prefix_end(self.prefix))
                yield Pause(_GATHER_S)

    def give_up(self, partition: Held) -> Steps[None]:
        """Free a name whose work has ended."""
        with suppress(FenceLost):
            yield from call_until_lost(
                self, requests.delete_key(partition.key, KeyFence(partition.key, partition.fence))
            )

    def leave(self) -> Steps[object]:
        """Remove its keys. S26: its own goes first, so that a take that is still in flight fails."""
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

    def _read(self) -> Steps[tuple[int, list[KeyValue]]]:
        """Bring the shares up to date. Return the revision of the read, and the owners of its names."""
        gets = [op.get(self.prefix + one, prefix=True) for one in (_WORKER, _OWNER)]
        gets.append(op.get(self.prefix + _LIST, prefix=True, min_mod_revision=self._lists_revision + 1))
        answer = (yield from call_until_lost(self, requests.txn([], gets, []))).answer
        members, owners, new_lists = ranges_of(answer)
        workers = self._workers_in(members.kvs)
        known = self._lists | {kv.lease: kv.value for kv in new_lists.kvs}
        self._lists = {kv.lease: known.get(kv.lease, b"") for kv in workers}
        self._lists_revision = answer.header.revision
        if workers != self._shared_by:
            self._shared_by, self._shares = workers, shares_of(list(self.names), self._lists_of(workers))
        return answer.header.revision, [kv for kv in owners.kvs if kv.key in self.names]

    def _lists_of(self, workers: Sequence[KeyValue]) -> dict[int, bytes]:
        """Return each worker's list. Beside a worker of 0.4, all divide as that does: by their own list alone."""
        is_mixed = not all(self._lists.values())
        may_orphan = is_mixed and any(kv.value != self.value for kv in workers)
        if may_orphan and not self._has_warned:
            LOG.warning("%s: the workers have different lists, so some names may have no owner", self.name)
        self._has_warned = may_orphan
        return dict.fromkeys(self._lists, self._own_list) if is_mixed else self._lists

    def _take(self, keys: Sequence[bytes], copies: Container[bytes]) -> Steps[None]:
        # S51: a key without a lease is a copy, and owns nothing. A put alone would keep its old fence.
        if stale := [key for key in keys if key in copies]:
            are_copies = [lease_of(key) == 0 for key in stale]
            yield from call_until_lost(self, requests.txn(are_copies, [op.delete(key) for key in stale], []))
        are_free = [create_revision(key) == 0 for key in keys]
        puts = [op.put(key, lease=self.lease_deadline.lease) for key in keys]
        yield from call_until_lost(
            self, requests.txn(are_free, puts, [], fence=KeyFence(self.key, self.create_revision))
        )

    def _workers_in(self, kvs: Sequence[KeyValue]) -> list[KeyValue]:
        """Return the keys of the workers, the oldest first."""
        workers = [kv for kv in kvs if kv.lease and kv.key == b"%s%s%x" % (self.prefix, _WORKER, kv.lease)]
        if all(kv.key != self.key for kv in workers):
            raise self.lost(f"{self.name} is lost: its key was deleted")
        return sorted(workers, key=lambda kv: kv.create_revision)

    def _update(self, kvs: Sequence[KeyValue]) -> tuple[list[Contender], list[Contender]]:
        own: set[tuple[bytes, int]] = {(kv.key, kv.create_revision) for kv in kvs}
        running = [one for one in self._running if one in own]
        kept = set[tuple[bytes, int]]()
        for share in self._shares:
            keys = set(share.keys)
            kept.update([one for one in running if one[0] in keys][: share.counts[self.lease_deadline.lease]])
        to_stop = [self._running.pop(one) for one in tuple(self._running) if one not in kept]
        gained = {one: self._owner_of(*one) for one in sorted(own - self._known)}
        self._running |= gained
        self._known = own
        return to_stop, list(gained.values())

    def _owner_of(self, key: bytes, fence: int) -> Contender:
        owner = Contender(self.lease_deadline, self.names[key], self.prefix, self.kind)
        owner.key = key
        owner.create_revision = fence
        return owner


class HeldName(Held):
    """What the partitions of both clients have in common."""

    @property
    def name(self) -> str:
        """The name, as it stands in the list."""
        return self._contender.name

    @property
    def key(self) -> bytes:
        """The key that says who owns the name."""
        return self._contender.key

    def _is_loss(self, error: Exception) -> bool:
        """Return whether an error of the work only says that this name has gone. The other names then go on."""
        is_of_coord = ExceptionGroup("", [error]).split(CoordError)[1] is None
        return is_of_coord and (self.is_lost or self._contender.is_fenced_off(error))


def worker_of(lease_deadline: LeaseDeadline, group: Key, names: Iterable[Key]) -> Worker:
    """Return a worker. Raises `ValueError` or `TypeError` for bad names."""
    group = checked_name(group, "the name of a group")
    if isinstance(names, str | bytes):
        raise TypeError("give the names as a list, not as one text")
    ordered = sorted(checked_name(name, "the name of a partition") for name in islice(names, NAMES_MAX + 1))
    if not 1 <= len(ordered) <= NAMES_MAX or len(set(ordered)) < len(ordered):
        raise ValueError(f"give 1 to {NAMES_MAX} names, each of them once")
    prefix = group.encode() + b"/partitions/"
    checksum = b"%08x" % zlib.crc32("\n".join(ordered).encode())
    by_key = {prefix + _OWNER + name.encode(): name for name in ordered}
    return Worker(lease_deadline, f"the membership of group {group!r}", prefix, LockKind.PLAIN, checksum, names=by_key)
