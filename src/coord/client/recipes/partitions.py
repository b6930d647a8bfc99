"""Divides a list of names, called partitions, evenly among the workers of a group. For both clients.

`shares_of` and the protocol in `Worker` do no I/O themselves. `work_on_share` runs a task for each owned name.

Each partition has a key, and is owned by the worker whose lease is attached to that key. Only the owner deletes the
key, and only after its work on the partition has ended. That alone ensures that two workers never process one
partition. The computed shares only decide who takes a free partition, and who gives one up.

A worker reads the keys of the owners and workers once, and then keeps a copy of them current from a watch. The copy may
lag, so it only says what to try: a transaction takes a partition, and a linearizable read precedes the work on it.
"""

from __future__ import annotations

import zlib
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Container, Iterable, Mapping, Sequence
from concurrent.futures import Future, wait
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from heapq import heapify, heapreplace
from itertools import islice
from typing import TYPE_CHECKING, Final

from attrs import define, field, frozen

from coord.client import op, requests
from coord.client.core.watch_state import WatchState
from coord.client.default_fence import in_these_blocks
from coord.client.driver import Driver
from coord.client.fence import KeyFence
from coord.client.recipes.bridge import result_of, run_to_end, start_thread
from coord.client.recipes.cache.contents import CacheState
from coord.client.recipes.lease.deadline import LeaseDeadline, call_until_lost
from coord.client.recipes.lease.holder import BlockingLeaseHolder, LeaseHolder
from coord.client.recipes.lease.keys import remove_key
from coord.client.recipes.lock.acquisition import SessionAcquisition
from coord.client.recipes.lock.contender import Contender, Terms
from coord.client.recipes.lock.held import Held, HeldByThread, HeldOnLoop, KeyWatchers
from coord.client.recipes.lock.lock import BlockingOwned, Lock, LockContext, Owned
from coord.client.recipes.lock.session_pool import pool_of
from coord.client.recipes.outages import PAUSE_S
from coord.client.recipes.runner import run
from coord.client.responses import ranges_of
from coord.client.steps import Steps, call
from coord.client.txn import Key, create_revision, lease_of, value
from coord.client.watch import Watch
from coord.client.work_functions import require_done
from coord.client.work_keys.records import checked_name
from coord.errors import ClientClosed, CoordError, FenceLost, LockLost, ResourceExhausted
from coord.loops.loop import Scope
from coord.protocol.locks import LockKind
from coord.text.shell import for_shell
from coord.types import KeyValue, prefix_end

if TYPE_CHECKING:
    from coord.client.sync.driver import BlockingDriver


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
_GATHER_S: Final = 0.05
"""The pause between seeing a change in the group and acting on it. After a worker joins, all workers write at once, and
the pause lets one decision cover many of those writes."""
_DIGEST_BYTES: Final = 8


# -- how many partitions each worker gets


@frozen
class Share:
    """A group of partitions that are all listed by the same workers, and how many of them each such worker gets."""

    keys: Sequence[bytes]
    counts: Mapping[int, int]


def digest_of(key: bytes) -> bytes:
    """Return the short hash that represents a partition in a worker's stored list.

    The longest allowed list of full names would not fit into one request.
    """
    return blake2b(key, digest_size=_DIGEST_BYTES).digest()


def shares_of(keys: Sequence[bytes], lists: Mapping[int, bytes]) -> list[Share]:
    """Divide the partitions among the workers, and return the shares that contain any of this worker's `keys`.

    `lists` maps each worker, oldest first, to the digests of the names that it lists. Names that few workers list are
    divided first, so that the more widely listed names can even out the totals.

    The result depends only on the set of workers and the lists that they have stored (S50), not on who owns what. So
    all workers compute the same result, and it stays the same while partitions are being moved.
    """
    distinct = list(dict.fromkeys(lists.values()))
    listed_in: defaultdict[bytes, tuple[int, ...]] = defaultdict(tuple)
    for number, digests in enumerate(distinct):
        for at in range(0, len(digests), _DIGEST_BYTES):
            listed_in[digests[at : at + _DIGEST_BYTES]] += (number,)
    sizes = Counter(listed_in.values())
    own = defaultdict(list)
    for key in keys:
        own[listed_in[digest_of(key)]].append(key)
    number_of = {worker: distinct.index(digests) for worker, digests in lists.items()}
    workers = {numbers: [one for one in lists if number_of[one] in numbers] for numbers in sizes}
    totals = dict.fromkeys(lists, 0)
    shares = []
    for numbers in sorted(sizes, key=lambda numbers: (len(workers[numbers]), numbers)):
        counts = _divide(sizes[numbers], {worker: totals[worker] for worker in workers[numbers]})
        totals |= {worker: totals[worker] + count for worker, count in counts.items()}
        if numbers in own:
            shares.append(Share(own[numbers], counts))
    return shares


def names_to_take(worker: int, share: Share, owners: Mapping[bytes, int]) -> list[bytes]:
    """Return the unowned partitions of `share` that `worker` should take.

    All workers split the unowned partitions in the same way, so they rarely compete for one.
    """
    free = (key for key in share.keys if key not in owners)
    owned = Counter(map(owners.get, share.keys))
    return {one: list(islice(free, max(count - owned[one], 0))) for one, count in share.counts.items()}[worker]


def _divide(names: int, totals: Mapping[int, int]) -> dict[int, int]:
    """Hand out `names` partitions one by one to the worker with the lowest total, and return each worker's count.

    Ties go to the oldest worker, so that a new worker never increases the share of an existing one.
    """
    counts = dict.fromkeys(totals, 0)
    fewest = [(total, rank, worker) for rank, (worker, total) in enumerate(totals.items())]
    heapify(fewest)
    for _ in range(names):
        total, rank, worker = fewest[0]
        heapreplace(fewest, (total + 1, rank, worker))
        counts[worker] += 1
    return counts


# -- the protocol of a worker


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
        yield from self.put(requests.txn([], puts, []), tries_once=False)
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

    def give_up(self, partition: Contender) -> Steps[None]:
        """Delete the owner key of a partition whose work has ended, so that another worker can take it."""
        with suppress(FenceLost):
            yield from call_until_lost(
                self, requests.delete_key(partition.key, KeyFence(partition.key, partition.create_revision))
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


# -- running the work on each partition


class OwnedName(Owned):
    """The base class of an owned partition, for the async and the blocking client."""

    @property
    def name(self) -> str:
        """The partition's name, as it was given in the list of names."""
        return self._held.contender.name

    @property
    def key(self) -> bytes:
        """The partition's owner key, which is attached to the lease of the worker that owns it."""
        return self._held.contender.key


class Partition(OwnedName):
    """A partition that this worker owns; `Session.partitions` passes it to the work function.

    It fences the writes of that function, like a lock. Pass it to other writes as `fence=partition`.
    """


class BlockingPartition(BlockingOwned, OwnedName):
    """A partition that this worker owns; `BlockingSession.partitions` passes it to the work function.

    It fences the writes of that function, like a lock. Pass it to other writes as `fence=partition`.
    """


class _HeldName(Held):
    """A partition while this worker owns it. `scope` is around the task that works on it."""

    def __init__(self, contender: Contender, scope: Scope) -> None:
        super().__init__([contender])
        self.mark_held()
        self.scope = scope

    def end(self, why: str) -> None:
        """Mark the partition as lost, and cancel the task that works on it."""
        super().end(why)
        self.scope.cancel()

    @property
    def loss_hint(self) -> str:
        """Advice to append to the error for a loss."""
        # `coord explain` cannot find the owner by the partition's name alone, because its key begins with the group.
        return f"; to see who owns this partition, run: coord explain --lock {for_shell(self.contender.key)}"

    def is_loss(self, error: Exception) -> bool:
        """Return whether an error from the work function merely results from the loss of this partition.

        Such an error is ignored, so that the work on the other partitions continues.
        """
        is_of_coord = ExceptionGroup("", [error]).split(CoordError)[1] is None
        return is_of_coord and (self.is_over or self.contender.is_fenced_off(error))


class _Follower:
    """Keeps a worker's copy of its group current.

    Unlike a view, it swallows no error of a read: a worker that cannot see its group must not keep its partitions.
    """

    def __init__(self, driver: Driver, worker: Worker) -> None:
        self._driver = driver
        self._worker = worker
        self._watch: Watch | None = None

    async def next(self) -> None:
        """Wait until the group may have changed, and update the copy."""
        pause_s = _GATHER_S
        try:
            if await self._apply_events():
                return
        except ResourceExhausted:
            pause_s = PAUSE_S  # the user has reached the limit on watches, so the worker polls
        except CoordError:
            pass
        # The watch has failed or lost its connection. A read waits out an outage, and raises any permanent error.
        self.close()
        await self._driver.loop.sleep(pause_s)
        await run(self._driver, self._worker.read())

    async def _apply_events(self) -> bool:
        """Wait for events and apply them to the copy. Return whether the watch is still connected."""
        copy = self._worker.copy
        if self._watch is None:
            state = WatchState(0, *self._worker.interval, copy.revision + 1)
            self._watch = await Watch(self._driver, state, None).__aenter__()
        is_in_a_hurry = self._worker.awaits_own_write
        copy.apply(await self._watch.news())
        if not is_in_a_hurry:
            await self._driver.loop.sleep(_GATHER_S)
            copy.apply(self._watch.take())
        return self._watch.is_live

    def close(self) -> None:
        """Close the watch."""
        if self._watch is not None:
            self._watch.close(ClientClosed("the watch was closed"))
            self._watch = None


async def work_on_share(
    session: LeaseHolder, key_watchers: KeyWatchers, worker: Worker, work: Callable[[Partition], Awaitable[object]]
) -> None:
    """Join the group, and run `work` for each partition that this worker owns, until the session is closed.

    Raises `LockLost` if the session is lost.
    """
    begin = partial(SessionAcquisition, session, key_watchers, HeldOnLoop)
    try:
        async with LockContext(session.driver, begin, Lock, Terms([worker], None)):
            await _start_and_stop(session.driver, worker, work)
    except LockLost:
        if not session.was_closed:
            raise


async def _start_and_stop(driver: Driver, worker: Worker, work: Callable[[Partition], Awaitable[object]]) -> None:
    """Start a task for each partition that the worker gains, and cancel it when the partition must be given up.

    This runs until something fails, and raises the first error after all tasks have ended.
    """
    owned: dict[Contender, _HeldName] = {}
    errors: list[Exception] = []
    follower = _Follower(driver, worker)

    async def own(partition: _HeldName) -> None:
        try:
            await _work_until_lost(driver, partition, work)
            await run(driver, worker.give_up(partition.contender))
        except Exception as error:
            errors.append(error)
            nursery.cancel_scope.cancel()

    async with driver.loop.nursery() as nursery:
        try:
            await run(driver, worker.read())
            while True:
                to_stop, to_start = await run(driver, worker.next_changes())
                for one in to_stop:
                    owned.pop(one).ask_to_stop(MOVED)
                for one in to_start:
                    owned[one] = _HeldName(one, driver.loop.scope())
                    nursery.start_soon(own, owned[one])
                if not (to_stop or to_start):
                    await follower.next()
        except Exception as error:
            errors.append(error)
            nursery.cancel_scope.cancel()
        finally:
            for partition in owned.values():
                partition.ask_to_stop(LEFT)
            follower.close()
    raise errors[0]


async def _work_until_lost(
    driver: Driver, partition: _HeldName, work: Callable[[Partition], Awaitable[object]]
) -> None:
    async def work_until_end() -> None:
        try:
            partition.check()
            with partition.as_block(driver):
                await work(Partition(partition))
        except Exception as error:
            if not partition.is_loss(error):
                raise

    with partition.scope:
        await driver.loop.finish(work_until_end())
        await driver.loop.sleep_forever()


def work_on_share_in_threads(
    session: BlockingLeaseHolder, worker: Worker, work: Callable[[BlockingPartition], object]
) -> None:
    """Join the group, and run `work` in a thread for each owned partition, until the session closes or work fails.

    All those threads have ended when this returns or raises.
    """
    portal = session.driver.portal
    holder = session.holder_on(portal)
    running: set[Future[None]] = set()
    perform = in_these_blocks(_perform)

    async def own(partition: Partition) -> None:
        outcome = start_thread(partial(perform, session.driver, work, partition), f"coord partition {partition.name}")
        running.add(outcome)
        outcome.add_done_callback(running.discard)
        # Keep waiting even if cancelled. The partition must not go to another worker until its thread has ended.
        with portal.driver.loop.scope(shield=True):
            await result_of(outcome)

    try:
        run_to_end(portal, lambda: work_on_share(holder, pool_of(portal).key_watchers, worker, own))
    except _Ended as ended:
        raise ended.args[0] from None
    except ClientClosed:
        # Closing the client has ended the tasks that were waiting for the work threads, so wait for the threads here.
        wait(running.copy())
        raise LockLost(f"{worker.name} is lost: the client was closed") from None


class _Ended(Exception):
    """Wraps an exception such as `SystemExit` from a work thread, to be re-raised in the caller's thread.

    Unwrapped, the client's event loop would take it as a signal to stop itself.
    """


def _perform(driver: BlockingDriver, work: Callable[[BlockingPartition], object], partition: Partition) -> None:
    try:
        held = HeldByThread(driver, partition._held)
        with held.as_block(driver):
            require_done(work(BlockingPartition(held)))
    except BaseException as error:
        if isinstance(error, Exception) and not isinstance(error, StopIteration):
            raise
        raise _Ended(error) from None
