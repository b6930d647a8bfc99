"""Reads the store at one moment, while it goes on (S6).

A view is one read transaction. While that is open, LMDB cannot reuse the pages that later commits free, so the file
grows. Most views end before this matters, and need no space of their own. A view that holds too much is copied to a
file, and goes on there. So a slow reader cannot fill the disk.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import chain, pairwise, starmap
from operator import ge
from pathlib import Path
from typing import Any, Final

import lmdb
from attrs import define, field

from coord.disk import Disk
from coord.errors import DiskError, DiskFullError, NodeError
from coord.limits import KIB, MIB
from coord.store.engine import Pair
from coord.store.large_files import copy_gradually, free_gradually
from coord.store.layout import APPLIED_KEY, CONTENT, DATABASES, OWN, check_count, disorder, unpack_applied
from coord.store.lmdb.env import open_databases, translated

HELD_BYTES: Final = 128 * MIB
"""A view may let the file grow by this much, or by an eighth of the data if that is more."""
_BATCH_BYTES: Final = 64 * KIB


@define(eq=False)
class LmdbView:
    """See `View`. One thread reads it at a time. Other threads may call `committed`, `abort` and `end`."""

    _env: Any
    _databases: dict[str, Any]
    _disk: Disk
    _copy_path: Path
    _initial_size: tuple[int, int, int]
    """See `Engine.size`."""
    _counts: dict[str, int] = field(factory=dict)
    _applied: tuple[int, int] = (0, 0)
    _txn: Any = None
    _copy: Any = None
    _mover: threading.Thread | None = None
    _failure: NodeError | None = None
    _lock: threading.Lock = field(factory=threading.Lock)
    """Held while LMDB works with the transaction. To end it then would crash the process."""

    def __attrs_post_init__(self) -> None:
        self._txn = self._env.begin()
        self._applied = unpack_applied(self._txn.get(APPLIED_KEY, db=self._databases[OWN]))
        self._counts = {name: self._txn.stat(database)["entries"] for name, database in self._databases.items()}

    @property
    def pair_count(self) -> int:
        """See `StoreView`."""
        return sum(self._counts[name] for name in CONTENT)

    @property
    def applied(self) -> tuple[int, int]:
        """S6: read in the transaction itself. The state in memory is newer."""
        return self._applied

    def pairs(self, name: str) -> Iterator[Pair]:
        """See `View`."""
        return chain.from_iterable(self._batches(name))

    def _batches(self, name: str) -> Iterator[list[Pair]]:
        last = None
        count = 0
        while batch := self._batch(name, last):
            if batch[0][0] <= (last or b"") or any(starmap(ge, pairwise(batch))):
                raise disorder(name)
            last = batch[-1][0]
            count = count + len(batch)
            yield batch
        # Otherwise a snapshot or a backup would pass on a loss as if it were the state.
        check_count(name, count, self._counts[name])

    def _batch(self, name: str, after: bytes | None) -> list[Pair]:
        with self._lock, translated("snapshot"):
            if self._failure is not None:
                raise self._failure
            cursor = self._txn.cursor(self._databases[name])
            if after is not None and not (cursor.set_key(after) and cursor.next()):
                return []
            batch = []
            size = 0
            for pair in cursor.iternext():
                batch.append(pair)
                size += len(pair[1])
                if size >= _BATCH_BYTES:
                    break
            return batch

    def reads(self, env: Any) -> bool:
        """Return True if this view began on `env`."""
        return env is self._env

    def committed(self, size: tuple[int, int, int]) -> None:
        """Learn the store's size after a commit. If this view holds too much of it, it begins to move out."""
        (file_before, data_bytes, limit) = self._initial_size
        (file_bytes, in_use, _) = size
        held = min(file_bytes - file_before, file_bytes - in_use)
        allowed = min(max(HELD_BYTES, data_bytes // 8), max(MIB, limit - file_before) // 4)
        if held > allowed and self._mover is None:
            # The reader cannot do this, because it may hang on a disk or a network.
            self._mover = threading.Thread(target=self._move_out, name="coord-view", daemon=True)
            try:
                self._mover.start()
            except RuntimeError:
                self._mover = None  # No thread is available now. The next commit tries again.

    def _move_out(self) -> None:
        with self._lock:
            if self._failure is not None:
                return
            held = self._txn
            try:
                with translated("snapshot"):
                    self._write_copy()
                    self._databases = open_databases(self._copy, create=False)
                    self._txn = self._copy.begin()
            except NodeError as error:
                self._failure = error
            finally:
                held.abort()

    def _write_copy(self) -> None:
        file = self._disk.create(self._copy_path)
        try:
            copy = partial(self._env.copyfd, compact=True, txn=self._txn)
            copy_gradually(copy, file, lambda: self._failure is None)
            size = file.size()
        finally:
            file.close()
        self._copy = lmdb.open(
            str(self._copy_path), map_size=size + MIB, max_dbs=len(DATABASES), subdir=False, readonly=True, lock=False
        )

    def abort(self, why: str) -> None:
        """Let the reader, and a copy that is under way, fail soon."""
        self._failure = self._failure or DiskFullError(f"store snapshot: {why}; take it again")

    def end(self) -> None:
        """Release the transaction. Afterwards it may be closed."""
        self.abort("the store was closed or replaced meanwhile")
        with self._lock:
            self._txn.abort()
            if self._copy is not None:
                self._copy.close()

    def remove_copy(self) -> None:
        """Free the space of the copy, if there is one. Call it after `end`. It takes a while."""
        if self._mover is not None:
            with suppress(DiskError):
                file = self._disk.open(self._copy_path)
                self._copy_path.unlink(missing_ok=True)
                free_gradually(file)
            self._copy_path.unlink(missing_ok=True)
