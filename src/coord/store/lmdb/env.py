"""Opens LMDB, and translates its errors."""

from __future__ import annotations

import errno
import os
import resource
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import lmdb

from coord.disk import note_write_ended
from coord.errors import ConfigError, DiskError, DiskFullError, NodeError
from coord.limits import GIB, MIB
from coord.store.layout import DATABASES, corrupt_store
from coord.store.lmdb.lock_file import with_private_table

MAP_BYTES: Final = 64 * GIB
MAP_BYTES_MIN: Final = 256 * MIB

UNMAPPING: Final = threading.Lock()
"""Held while a thread closes a store's file, and while a thread uses the address of its memory map, so that the map
cannot be unmapped during that use."""

_FULL: Final = (lmdb.MapFullError, lmdb.DiskError)
"""The LMDB errors that mean that the map or the disk is full. `lmdb.DiskError` is raised only for ENOSPC."""
_EXHAUSTED: Final = tuple(map(os.strerror, (errno.EDQUOT, errno.EMFILE, errno.ENFILE)))
"""The messages for an exceeded disk quota and for too many open files, which LMDB reports only as text. They are
treated like a full disk, because they also go away when resources are freed."""
_DAMAGED: Final = (
    lmdb.CorruptedError,
    lmdb.PageNotFoundError,
    lmdb.InvalidError,
    lmdb.VersionMismatchError,
    lmdb.IncompatibleError,
    # `CursorFullError` and `BadTxnError` also mean corruption: LMDB raises them when a cursor has followed a damaged
    # branch page of the B-tree.
    lmdb.CursorFullError,
    lmdb.BadTxnError,
)


def translate(operation: str, error: lmdb.Error) -> NodeError:
    """Return coord's error for an error of LMDB."""
    if isinstance(error, _FULL) or any(text in str(error) for text in _EXHAUSTED):
        remedy = "free space on its file system, but keep the node's files; or compact and delete unneeded keys"
        return DiskFullError(f"store {operation}: {error}; {remedy}")
    if isinstance(error, _DAMAGED):
        return corrupt_store(f"store {operation}: {error}")
    return DiskError(f"store {operation}: {error}")


@contextmanager
def translated(operation: str) -> Iterator[None]:
    """Convert LMDB errors in the block to coord's errors.

    The overhead of a context manager is too high for single reads, which call `translate` directly.
    """
    try:
        yield
    except lmdb.Error as error:
        raise translate(operation, error) from error
    note_write_ended()


def map_bytes_allowed(wanted: int = MAP_BYTES) -> int:
    """Return the size of the map: `wanted`, but at most a quarter of the process's limit on address space.

    Raises `ConfigError` if that limit leaves too little for a store.
    """
    limit, _ = resource.getrlimit(resource.RLIMIT_AS)
    if limit == resource.RLIM_INFINITY or limit // 4 >= wanted:
        return wanted
    allowed: int = limit // 4 // MIB * MIB
    if allowed < MAP_BYTES_MIN:
        raise ConfigError(
            f"the address space is limited to {limit // MIB} MiB, which is too little, because the store may map only "
            "a quarter of it: raise the limit (LimitAS= of the systemd unit, ulimit -v) to "
            f"{4 * MAP_BYTES_MIN // MIB} MiB or more"
        )
    return allowed


def open_env(path: Path, map_bytes: int, *, sync: bool = True) -> Any:
    """Open the LMDB environment in the file `path`, and create it if needed.

    The caller must ensure that no other process opens the file.
    """
    with with_private_table(path) as name:
        return lmdb.open(
            str(name),
            map_size=map_bytes,
            max_dbs=len(DATABASES),
            mode=0o600,
            subdir=False,
            sync=sync,
            metasync=False,
            writemap=False,
        )


def close_env(env: Any) -> None:
    """Close an LMDB environment of the current store or of a replaced one. Any thread may call this."""
    with UNMAPPING:
        env.close()


def open_databases(env: Any, *, create: bool = True) -> dict[str, Any]:
    """Open all databases by name."""
    return {name: env.open_db(name.encode(), create=create) for name in DATABASES}


def append(txn: Any, database: Any, name: str, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
    """Append pairs to a database. The keys must be sorted, and above all existing keys.

    LMDB silently stops at a key that is out of order, so this raises `DamageError` in that case.
    """
    _, added = txn.cursor(database).putmulti(zip(keys, values, strict=True), append=True)
    if added != len(keys):
        raise corrupt_store(
            f"store database {name}: cannot append the key {keys[added].hex()}, because a greater key already exists"
        )
