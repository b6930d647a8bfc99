"""An in-memory replacement for LMDB. A power failure can undo the commits since the last explicit sync (S4).

`SimBackend` is the storage medium. Like a disk, it outlives the `Store` objects that are opened on it. The `Store` is
the real one, with its overlay and its jobs, and only its engine is simulated. A crash undoes a random number of
unsynced commits. LMDB would undo one at most, so the simulation is harsher.

A real compaction removes records over several flushes, whose boundaries depend on timing. To model that, a crash or a
snapshot may undo any number of the most recent removals.
"""

from __future__ import annotations

import random
from bisect import bisect_left, bisect_right, insort
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from attrs import define, field

from coord.disk import Disk
from coord.errors import DiskError, DiskFullError
from coord.limits import GIB
from coord.mvcc.backend import Table, join_ends
from coord.store.engine import Pair, Switch
from coord.store.layout import RECORD_KEY, RECORDS, corrupt_store, missing, open_value, seal_value, stored_records
from coord.store.overlay import Segment
from coord.store.reserve import Reserve
from coord.store.store import Store

_PAIR_OVERHEAD_BYTES = 24


@define
class SimState:
    """The contents of a store."""

    records: dict[int, bytes] = field(factory=dict)
    keys: list[int] = field(factory=list)
    rows: dict[Table, dict[bytes, bytes]] = field(factory=lambda: {table: {} for table in Table})
    applied: tuple[int, int] = (0, 0)
    removed: tuple[tuple[int, bytes], ...] = ()
    """The records that the latest compaction step removed, in order. They are kept so that a simulated crash can put
    some of them back."""
    spilled: int = 0
    """If a large log entry is being flushed in several commits and is not complete yet, the key of its first record.
    Otherwise 0."""

    def copy(self) -> SimState:
        """Return a copy that is independent of this state."""
        rows = {table: dict(rows) for table, rows in self.rows.items()}
        return SimState(dict(self.records), list(self.keys), rows, self.applied, self.removed, self.spilled)

    def write(self, segment: Segment) -> Undo:
        """Write a batch of changes into this state, and return the information needed to undo it."""
        undo = Undo(self.applied, self.removed, self.spilled)
        self.spilled = (self.spilled or next(iter(segment.records))) if segment.is_spill else 0
        for key, record in segment.records.items():
            if self.keys and key <= self.keys[-1]:
                raise corrupt_store(
                    f"the simulated store already has a record at or above revision {key >> 32}.{key & 0xFFFFFFFF}"
                )
            undo.records.append((key, None))
            self.records[key] = record
            self.keys.append(key)
        for table, rows in segment.rows.items():
            for name, value in rows.items():
                undo.rows.append((table, name, self.rows[table].get(name)))
                self.set_row(table, name, value)
        if segment.removals:
            self.removed = tuple(
                (key, self.records[key]) for key in dict.fromkeys(segment.removals) if key in self.records
            )
            undo.records += self.removed
            for key, _ in self.removed:
                self.set_record(key, None)
        self.applied = (segment.index, segment.term)
        return undo

    def set_record(self, key: int, record: bytes | None) -> None:
        """Insert or remove a record anywhere in the key order, not only at the end. None removes it."""
        if record is None:
            del self.records[key]
            del self.keys[bisect_left(self.keys, key)]
        else:
            self.records[key] = record
            insort(self.keys, key)

    def set_row(self, table: Table, name: bytes, value: bytes | None) -> None:
        """Set or delete a row."""
        if value is None:
            self.rows[table].pop(name, None)
        else:
            self.rows[table][name] = value

    def undo_commit(self, undo: Undo) -> None:
        """Undo a commit."""
        for key, record in reversed(undo.records):
            self.set_record(key, record)
        for table, name, value in reversed(undo.rows):
            self.set_row(table, name, value)
        self.applied = undo.applied
        self.removed = undo.removed
        self.spilled = undo.spilled

    def undo_removals(self, count: int) -> None:
        """Put back the last `count` records that the latest compaction step removed."""
        kept = len(self.removed) - count
        for key, record in self.removed[kept:]:
            self.set_record(key, record)
        self.removed = self.removed[:kept]

    def size_bytes(self) -> int:
        """Return the approximate size on a disk."""
        pairs = [len(name) + len(value) for rows in self.rows.values() for name, value in rows.items()]
        pairs += map(len, self.records.values())
        return sum(pairs) + _PAIR_OVERHEAD_BYTES * len(pairs)


@define
class Undo:
    """How to undo a commit."""

    applied: tuple[int, int]
    removed: tuple[tuple[int, bytes], ...]
    spilled: int
    records: list[tuple[int, bytes | None]] = field(factory=list)
    rows: list[tuple[Table, bytes, bytes | None]] = field(factory=list)


@define
class SimView:
    """A read-only copy of the simulated store at one moment, from which a snapshot is written."""

    _state: SimState

    @property
    def applied(self) -> tuple[int, int]:
        return self._state.applied

    @property
    def pair_count(self) -> int:
        return len(self._state.records) + sum(map(len, self._state.rows.values()))

    def pairs(self, name: str) -> Iterator[Pair]:
        if name == RECORDS:
            records = [(key, self._state.records[key]) for key in self._state.keys]
            yield from zip(*stored_records(records), strict=True)
            return
        for key, value in sorted(self._state.rows[Table(name)].items()):
            yield key, seal_value(key, value)


@define
class SimStage:
    """A new store state that is being filled from a snapshot, and will replace the current state."""

    _medium: SimBackend
    _state: SimState = field(factory=SimState)

    def put(self, name: str, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        for key, stored in zip(keys, values, strict=True):
            value = open_value(name, key, stored)
            if name == RECORDS:
                revision, sub = RECORD_KEY.unpack(key)
                self._state.set_record(revision << 32 | sub, value)
            else:
                self._state.rows[Table(name)][key] = value

    def finish(self, index: int, term: int) -> None:
        self._state.applied = (index, term)
        self._medium.staged = self._state

    def close(self) -> None:
        """Do nothing, because a staged state in memory has no resources to release."""


@define
class SimEngine:
    """A store `Engine` on top of a `SimBackend`. After a crash or `close`, using it raises `DiskError`."""

    _medium: SimBackend
    _generation: int
    may_be_sparse: bool = False
    """Always False, because the simulated store is made of dicts, and has no partly empty pages to repack."""

    def _live(self) -> SimState:
        if self._generation != self._medium.generation:
            raise DiskError("this store crashed or was closed")
        return self._medium.state

    def applied(self) -> tuple[int, int]:
        return self._live().applied

    def get(self, key: int) -> bytes | None:
        return self._live().records.get(key)

    def get_many(self, keys: Sequence[int]) -> list[bytes]:
        records = self._live().records
        for key in keys:
            if key not in records:
                raise missing(key)
        return [records[key] for key in keys]

    def join_ends(self, positions: Sequence[bytes], heads: Sequence[bytes], sizes: Sequence[int]) -> bytes:
        return join_ends(self.get_many(list(map(int.from_bytes, positions))), heads, sizes)

    def sizes(self, keys: Sequence[int]) -> list[int]:
        return list(map(len, self.get_many(keys)))

    def scan(self, low: int, high: int) -> Iterator[tuple[int, int, bytes]]:
        state = self._live()
        keys = state.keys[bisect_left(state.keys, low) : bisect_right(state.keys, high)]
        for key, record in [(key, state.records[key]) for key in keys]:
            yield key >> 32, key & 0xFFFFFFFF, record

    def record_count(self) -> int:
        return len(self._live().records)

    def repack(self, ratio: float) -> Iterator[Switch | None]:
        yield None
        yield self.sync

    def rows(self, table: Table) -> dict[bytes, bytes]:
        return dict(self._live().rows[table])

    def commit(self, segments: Sequence[Segment]) -> None:
        state = self._live()
        growth = sum(segment.size_bytes for segment in segments if segment.records or segment.rows)
        _, in_use, limit = self.size()
        if growth and in_use + growth > limit:
            raise DiskFullError(f"simulated disk: {in_use} of {limit} bytes are in use")
        self._medium.unsynced.append([state.write(segment) for segment in segments])

    def sync(self) -> None:
        self._live()
        self._medium.unsynced.clear()

    def size(self) -> tuple[int, int, int]:
        in_use = self._live().size_bytes()
        reserve = 0 if self._medium.is_reserve_used else self._medium.reserve_bytes
        return in_use, in_use, self._medium.capacity_bytes - reserve

    def use_reserve(self) -> None:
        self._medium.is_reserve_used = True

    def restore_reserve(self) -> None:
        self._medium.is_reserve_used = False

    @contextmanager
    def view(self) -> Iterator[SimView]:
        state = self._live().copy()
        if state.spilled:
            raise DiskFullError(
                "cannot take a snapshot of the simulated store while a large entry is half written; try again"
            )
        self._medium.stop_within_compaction(state, "snapshot")
        yield SimView(state)

    def stage(self) -> SimStage:
        self._live()
        self._medium.staged = None
        return SimStage(self._medium)

    def switch(self) -> None:
        self._live()
        self._medium.switch()

    def switch_steps(self) -> Iterator[Switch]:
        yield self.switch

    def end_views(self) -> None:
        """Do nothing, because a simulated view is a copy and holds no resources of the store."""

    def close(self) -> None:
        self._medium.generation += 1


@define
class SimBackend:
    """The simulated storage that outlives a node's process, and on which stores are opened.

    `capacity_bytes` is its size, of which `reserve_bytes` are kept free. With `stops_within_compactions`, a crash or a
    snapshot can come between any two flushes of a compaction.
    """

    disk: Disk
    directory: Path
    seed: int = 0
    capacity_bytes: int = GIB
    reserve_bytes: int = 0
    stops_within_compactions: bool = False
    state: SimState = field(factory=SimState)
    staged: SimState | None = None
    unsynced: list[list[Undo]] = field(factory=list)
    is_reserve_used: bool = False
    generation: int = 0
    stopped: Counter[str] = field(factory=Counter)
    """How often a crash or a snapshot came in the middle of a compaction."""
    _random: random.Random = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._random = random.Random(self.seed)

    def open(self, marker: tuple[int, int] | None = None) -> Store:
        """Open a `Store` on this storage, which makes any store opened earlier unusable.

        As in `open_store`, `marker` is the index and term of the last snapshot that the log records as installed.
        """
        self.generation += 1
        is_newer = marker is not None and marker[0] > self.state.applied[0]
        if is_newer and self.staged is not None and self.staged.applied == marker:
            self.switch()
        self.staged = None
        if marker is not None and self.state.applied[0] < marker[0]:
            raise corrupt_store(f"the log says that a snapshot at index {marker[0]} was installed")
        self.unsynced.clear()
        while self.state.spilled and self.state.keys and self.state.keys[-1] >= self.state.spilled:
            self.state.set_record(self.state.keys[-1], None)
        self.state.spilled = 0
        engine = SimEngine(self, self.generation)
        self.disk.make_directory(self.directory)
        reserve = Reserve(self.disk, self.directory / "reserve", self.reserve_bytes)
        reserve.restore(engine)
        return Store(engine, self.disk, self.directory, reserve)

    def crash(self, undone: int | None = None) -> int:
        """Simulate a power failure, and return how many commits it undid.

        It undoes the last `undone` unsynced commits, or a random number of them if `undone` is None.
        """
        self.generation += 1
        count = self._random.randint(0, len(self.unsynced)) if undone is None else undone
        for _ in range(count):
            for undo in reversed(self.unsynced.pop()):
                self.state.undo_commit(undo)
        self.unsynced.clear()
        self.stop_within_compaction(self.state, "crash")
        return count

    def stop_within_compaction(self, state: SimState, cause: str) -> None:
        """Put back a random number of the last removed records, as if `cause` had interrupted the compaction."""
        if self.stops_within_compactions and state.removed:
            count = self._random.randint(0, len(state.removed))
            state.undo_removals(count)
            self.stopped[cause] += count > 0

    def switch(self) -> None:
        """Durably replace the current state by the one that was staged from a snapshot."""
        if self.staged is None:
            raise DiskError("internal error: the simulated store has no staged snapshot to switch to")
        self.state, self.staged = self.staged, None
        self.unsynced.clear()

    def image(self, disk: Disk) -> SimBackend:
        """Return a copy of this storage as it is now. `disk` is the copy of its disk, which the caller has made."""
        medium = SimBackend(
            disk,
            self.directory,
            self._random.getrandbits(64),
            self.capacity_bytes,
            self.reserve_bytes,
            self.stops_within_compactions,
        )
        medium.state = self.state.copy()
        medium.staged = None if self.staged is None else self.staged.copy()
        medium.unsynced = [list(undos) for undos in self.unsynced]
        return medium
