"""A consistent view of the store at one moment, which can be read while commits continue (S6).

A view is one LMDB read transaction. While that is open, LMDB cannot reuse the pages that later commits free, so the
file grows. Most views end before this matters, and need no space of their own. If a view pins too many pages, its data
is copied to a separate file, and it continues to read from there. So a slow reader cannot fill the disk.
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
"""How much an open view may make the store's file grow before the view is moved to a copy. An eighth of the store's
data is allowed instead if that is more. The allowance is smaller if LMDB's map is nearly full."""
_BATCH_BYTES: Final = 64 * KIB


@define(eq=False)
class LmdbView:
    """A `View` on an LMDB read transaction.

    Only one thread may read it at a time. Other threads may call `committed`, `abort` and `end`.
    """

    _env: Any
    _databases: dict[str, Any]
    _disk: Disk
    _copy_path: Path
    _initial_size: tuple[int, int, int]
    """The result of `Engine.size` when the view was opened: the file's size, the bytes in use, and the limit."""
    _counts: dict[str, int] = field(factory=dict)
    _applied: tuple[int, int] = (0, 0)
    _txn: Any = None
    _copy: Any = None
    _mover: threading.Thread | None = None
    _failure: NodeError | None = None
    _lock: threading.Lock = field(factory=threading.Lock)
    """Held during each use of the LMDB transaction, because ending the transaction from another thread at that moment
    would crash the process."""

    def __attrs_post_init__(self) -> None:
        self._txn = self._env.begin()
        self._applied = unpack_applied(self._txn.get(APPLIED_KEY, db=self._databases[OWN]))
        self._counts = {name: self._txn.stat(database)["entries"] for name, database in self._databases.items()}

    @property
    def pair_count(self) -> int:
        """The number of key-value pairs in all databases that a snapshot contains."""
        return sum(self._counts[name] for name in CONTENT)

    @property
    def applied(self) -> tuple[int, int]:
        """The applied index and term, as read in the view's own transaction (S6).

        The node's state in memory may be newer.
        """
        return self._applied

    def pairs(self, name: str) -> Iterator[Pair]:
        """Yield the stored pairs of the database `name` in key order."""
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
        # Verify that all pairs were read. Otherwise a snapshot or a backup of a damaged store would silently lack data.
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
        """Return True if this view was opened on the LMDB environment `env`."""
        return env is self._env

    def committed(self, size: tuple[int, int, int]) -> None:
        """Check after a commit whether this view's open read transaction has made the store's file grow too much.

        If so, start a thread that copies the view's data to a separate file, so that LMDB can reuse the pinned pages.
        `size` is the result of `Engine.size` after the commit.
        """
        (file_before, data_bytes, limit) = self._initial_size
        (file_bytes, in_use, _) = size
        held = min(file_bytes - file_before, file_bytes - in_use)
        allowed = min(max(HELD_BYTES, data_bytes // 8), max(MIB, limit - file_before) // 4)
        if held > allowed and self._mover is None:
            # Copy the view's data to a separate file on a new thread, to free the pages that it pins. The thread that
            # reads the view cannot do it, because it may be blocked on a disk or a network.
            self._mover = threading.Thread(target=self._move_out, name="coord-view", daemon=True)
            try:
                self._mover.start()
            except RuntimeError:
                # The thread that copies the view's data out of the store could not be started. The next commit tries
                # again.
                self._mover = None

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
        """Make further reads from this view fail with the reason `why`, and stop any copy of it that is in progress."""
        self._failure = self._failure or DiskFullError(f"store snapshot: {why}; take the snapshot again")

    def end(self) -> None:
        """Abort the view and end its transaction. Afterwards the LMDB environment may be closed."""
        self.abort("the store was closed or replaced while it was being read")
        with self._lock:
            self._txn.abort()
            if self._copy is not None:
                self._copy.close()

    def remove_copy(self) -> None:
        """Delete the separate file to which this view's data was copied to unpin LMDB's pages, if there is one.

        Call this after `end`. It can take a while.
        """
        if self._mover is not None:
            with suppress(DiskError):
                file = self._disk.open(self._copy_path)
                self._copy_path.unlink(missing_ok=True)
                free_gradually(file)
            self._copy_path.unlink(missing_ok=True)
