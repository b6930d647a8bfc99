"""Changes keys. The changes of one write form a "draft" until they are committed, and can be rolled back (S15)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from operator import add
from typing import Any

from coord.errors import NodeError, contender_keeps_lease
from coord.mvcc.apply_result import Changes, PutRun
from coord.mvcc.backend import Backend, Position
from coord.mvcc.cluster import ClusterState
from coord.mvcc.index.key_index import LEASE, MOD, KeyIndex, State, size_of, unpack_state
from coord.mvcc.leases.table import LeaseTable
from coord.mvcc.records import VALUE, decode_record, encode_record, encode_tombstone
from coord.mvcc.slicing import SliceBudget, Steps
from coord.protocol.features import KEPT_LEASES
from coord.protocol.intervals import Interval, interval
from coord.protocol.locks import is_named_after
from coord.types import EventType

_PUT = int(EventType.PUT)
_DELETE = int(EventType.DELETE)
DELETE_SLICE_KEYS = 2_000
_COMMIT_RECORDS = 8_000
_COPY_BYTES_KEPT = 256
"""A put with `ignore_value` keeps its record in memory if the value is at most this large. A lazy reference to the old
value would take about as much memory."""

Growth = tuple[bytes, int, int]
"""`(key, added bytes, added keys)`: how a change affects the size and the number of live keys. The numbers can be
negative."""


class Writer:
    """Collects the key changes of one write in a draft, and commits them as one revision or rolls them back.

    `revision` is the store's last committed revision, and the draft gets the next one. Each change adds its work to
    `budget`, so that the caller knows when to yield.
    """

    __slots__ = ("_backend", "_cluster", "_stored", "budget", "draft", "index", "leases", "ranges", "revision")

    def __init__(
        self, backend: Backend, index: KeyIndex, leases: LeaseTable, cluster: ClusterState, budget: SliceBudget
    ) -> None:
        self._backend = backend
        self._cluster = cluster
        self.index = index
        self.leases = leases
        self.budget = budget
        self.revision = 1
        self.draft: list[Any] = []
        """The uncommitted changes of the current write, with four items per change as in `Changes.items`. The ordinal
        of a change is its sub-revision."""
        self.ranges: list[Interval] = []
        """The key ranges in which the current, uncommitted write has deleted keys."""
        self._stored = 0
        """How many changes of the current write `commit` has already stored in the backend. A large write is committed
        over several calls."""

    def read(self, revision: int, sub: int) -> bytes:
        """Return the record at `(revision, sub)`, which may be an uncommitted change of the current write."""
        if revision > self.revision:
            record = self.draft[4 * sub + 2]
            return record if type(record) is bytes else bytes(record())
        return self._backend.read(revision, sub)

    def read_many(self, positions: Sequence[Position]) -> list[bytes]:
        """Return the records at `positions`, which may include uncommitted changes of the current write."""
        if not self.draft or not positions or max(positions)[0] <= self.revision:
            return self._backend.read_many(positions)
        return [self.read(*position) for position in positions]

    def get(self, key: bytes) -> bytes | None:
        """Return a key's newest record, including uncommitted changes, or None if the key does not exist."""
        position = self.index.current(key)
        record = None if position is None else self.read(*position)
        self.budget.work += 1 + (len(record or b"") >> 10)
        return record

    def is_contender(self, key: bytes) -> bool:
        """Return True if `key` holds or waits for a lock, so that a put must not remove its lease (S56)."""
        state = self.index.state(key)
        return state is not None and self._binds(key, state[LEASE])

    def _binds(self, key: bytes, lease: int) -> bool:
        return is_named_after(key, lease) and KEPT_LEASES.is_on(self._cluster.version)

    def put(self, key: bytes, value: bytes, lease: int = 0) -> None:
        """Set a key. The lease must exist or be 0. On `ApiError`, the caller must roll the write back.

        S56: a key named after its lease is a place in a lock's queue, and must be so from its creation to its deletion.
        If a holder's key lost its lease, the next waiter would get the lock while the holder's fence is still valid, so
        that put is refused. If a copy of such a key without a lease were given its lease, its old create revision would
        put it ahead of the holder, so the key is deleted and created anew.
        """
        if lease and (state := self.index.state(key)) and state[LEASE] != lease and self._binds(key, lease):
            self.delete(key)
        draft = self.draft
        mod = self.revision + 1
        create, version, old_lease, packed = self.index.put(key, mod, len(draft) >> 2, lease, len(key) + len(value))
        # S15: add the change to the draft before anything else can raise, so that `rollback` undoes the index update.
        draft += (key, _PUT, b"", packed)
        if old_lease != lease:
            if old_lease and self._binds(key, old_lease):
                raise contender_keeps_lease(old_lease)
            self.leases.move(key, old_lease, lease)
        record = draft[-2] = encode_record(key, create, mod, version, lease, value)
        self.budget.work += 1 + (len(record) >> 10)

    def put_copy(self, key: bytes, value: bytes, lease: int) -> None:
        """Put `value`, the key's current value, again. This implements a put with `ignore_value`.

        S39: a request of a few bytes copies a whole value, and an entry can have thousands of them. So for a large
        value, neither the draft nor the events keep the new record in memory. It is rebuilt from the old record when
        the draft is committed.
        """
        source = self.index.current(key)
        self.put(key, value, lease)
        if len(value) > _COPY_BYTES_KEPT:
            self.draft[-2] = partial(self._copy_record, key, self.index.latest(key), source)

    def _copy_record(self, key: bytes, state: Any, source: Any) -> bytes:
        mod, _, create, version, lease = state
        return encode_record(key, create, mod, version, lease, decode_record(self.read(*source))[VALUE])

    def delete(self, key: bytes) -> bool:
        """Delete a key. Return whether it existed."""
        draft = self.draft
        mod = self.revision + 1
        self.budget.work += 1 + (len(key) >> 10)
        tombstone = encode_tombstone(key, mod)
        if (old := self.index.delete(key, mod, len(draft) >> 2)) is None:
            return False
        old_lease, packed = old
        draft += (key, _DELETE, tombstone, packed)
        if old_lease:
            self.leases.move(key, old_lease, 0)
        return True

    def keys_in(self, key: bytes, range_end: bytes) -> Iterator[bytes]:
        """Yield the live keys of an interval. The caller may delete each."""
        self.budget.work += 4
        start, end = interval(key, range_end)
        while keys := self.index.keys.slice(start, end, DELETE_SLICE_KEYS):
            yield from keys
            start = keys[-1] + b"\0"

    def deleted_keys(self) -> Iterator[bytes]:
        """Return the keys that the current, uncommitted write deletes."""
        draft = self.draft
        return (draft[place] for place in range(0, len(draft), 4) if draft[place + 1] == _DELETE)

    def growth(self) -> Iterator[Growth]:
        """Yield `(key, added bytes, added keys)` for each key that the current, uncommitted write changes."""
        draft = self.draft
        size = self.index.size
        for place in range(0, len(draft), 4):
            key = draft[place]
            packed = draft[place + 3]
            # Count each key once, at its first change in this write. Only that change holds the key's state from before
            # the write.
            if packed is None or unpack_state(packed)[MOD] <= self.revision:
                before = size_of(packed)
                after = size(key)
                yield key, after - before, (after > 0) - (before > 0)

    def adds_more(self, bytes_max: int) -> Steps[bool]:
        """Return True if the uncommitted write enlarges the live keys and values by more than `bytes_max`."""
        added = 0
        for _, added_bytes, _ in self.growth():
            added += added_bytes
            if self.budget.should_yield(1):
                yield
        return added > bytes_max

    def lasting_growth(self) -> Steps[int]:
        """Return the net bytes that the uncommitted write adds to keys without a lease, including their values."""
        draft = self.draft
        added = 0
        for place in range(0, len(draft), 4):
            key = draft[place]
            packed = draft[place + 3]
            before = None if packed is None else unpack_state(packed)
            if before is None or before[MOD] <= self.revision:
                added += _lasting(self.index.state(key), self.index.size(key)) - _lasting(before, size_of(packed))
            if self.budget.should_yield(1):
                yield
        return added

    def put_each(self, keys: Sequence[bytes], values: Sequence[bytes]) -> PutRun:
        """Put keys without a lease, with one revision each. For many keys, this is faster than `put` and `commit`.

        If a put is refused, or a bug raises an error, the result has fewer puts than there are keys. The failed put and
        all after it have changed nothing (S15).
        """
        put = self.index.put
        leases = self.leases
        first = self.revision + 1
        key = b""
        mod = first
        old = None
        records: list[bytes] = []
        old_states: list[bytes | None] = []
        sizes = map(add, map(len, keys), map(len, values))
        try:
            for mod, (key, value, size) in enumerate(zip(keys, values, sizes, strict=True), first):
                create, version, lease, old = put(key, mod, 0, 0, size)
                if lease:
                    if self._binds(key, lease):
                        # A put must not remove the lease from a lock's key. The `except` clause below undoes this put,
                        # like any other that fails.
                        raise contender_keeps_lease(lease)
                    leases.move(key, lease, 0)
                records.append(encode_record(key, create, mod, version, 0, value))
                old_states.append(old)
        except NodeError, MemoryError:
            raise
        except Exception:
            self.revision = mod - 1
            self._undo(key, old)
        self._backend.extend(first, records)
        self.budget.work += len(records) >> 1
        self.revision = first + len(records) - 1
        return PutRun(first, keys, values, records, old_states)

    def commit(self) -> Changes | None:
        """Commit the current write's changes as the next revision, and return them. There must be at least one.

        For a large write, this stores only one slice and returns None. The caller must then yield, and call it again.
        """
        draft = self.draft
        append = self._backend.append
        revision = self.revision + 1
        begin = self._stored
        end = len(draft) >> 2
        if is_large := end - begin > _COMMIT_RECORDS:
            end = self._stored = begin + _COMMIT_RECORDS
        for sub in range(begin, end):
            record = draft[4 * sub + 2]
            if type(record) is bytes:
                append(revision, sub, record)
                continue
            append(revision, sub, record := record())
            draft[4 * sub + 2] = partial(self._backend.read, revision, sub)
            if self.budget.should_yield(len(record) >> 10):
                self._stored = sub + 1
                return None
        if is_large:
            return None
        self.revision = revision
        self.draft = []
        self._stored = 0
        self.ranges.clear()
        return Changes(revision, draft)

    def rollback(self) -> Steps[None]:
        """Undo the current write's uncommitted changes in the key index and the lease table."""
        draft = self.draft
        self.ranges.clear()
        while draft:
            self._undo(draft[-4], draft[-1])
            del draft[-4:]
            if self.budget.should_yield(1):
                yield

    def _undo(self, key: bytes, packed: bytes | None) -> None:
        """Undo the last change of a key. If an error has prevented the change, nothing is done."""
        old = None if packed is None else unpack_state(packed)
        state = self.index.latest(key)
        if state is not None and state != old and state[MOD] > self.revision:
            self.index.restore(key, old, size_of(packed))
            self.leases.move(key, state[LEASE], 0 if old is None else old[LEASE])


def _lasting(state: State | None, size_bytes: int) -> int:
    return 0 if state is None or state[LEASE] else size_bytes
