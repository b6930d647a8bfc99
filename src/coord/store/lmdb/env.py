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

from coord.errors import ConfigError, DamageError, DiskError, DiskFullError, NodeError
from coord.limits import GIB, MIB
from coord.store.layout import DATABASES, REMEDY
from coord.store.lmdb.lock_file import with_private_table

MAP_BYTES: Final = 64 * GIB
MAP_BYTES_MIN: Final = 256 * MIB

UNMAPPING: Final = threading.Lock()
"""Held by a thread that closes a store's file, and by one that uses the address of a map."""

_FULL: Final = (lmdb.MapFullError, lmdb.DiskError)
"""lmdb raises `DiskError` only for ENOSPC."""
_EXHAUSTED: Final = tuple(map(os.strerror, (errno.EDQUOT, errno.EMFILE, errno.ENFILE)))
"""LMDB reports these errors only by their text. Like a full disk, they end when there is space again."""
_DAMAGED: Final = (
    lmdb.CorruptedError,
    lmdb.PageNotFoundError,
    lmdb.InvalidError,
    lmdb.VersionMismatchError,
    lmdb.IncompatibleError,
    # A cursor gives these after a damaged branch page has led it astray.
    lmdb.CursorFullError,
    lmdb.BadTxnError,
)


def translate(operation: str, error: lmdb.Error) -> NodeError:
    """Return coord's error for an error of LMDB."""
    if isinstance(error, _FULL) or any(text in str(error) for text in _EXHAUSTED):
        remedy = "free space on its file system, but keep the node's files; or compact and delete unneeded keys"
        return DiskFullError(f"store {operation}: {error}; {remedy}")
    if isinstance(error, _DAMAGED):
        return DamageError(f"store {operation}: {error}; {REMEDY}")
    return DiskError(f"store {operation}: {error}")


@contextmanager
def translated(operation: str) -> Iterator[None]:
    """Raise coord's errors for those of LMDB. This is too slow for single reads."""
    try:
        yield
    except lmdb.Error as error:
        raise translate(operation, error) from error


def map_bytes_allowed(wanted: int = MAP_BYTES) -> int:
    """Return the size of the map: `wanted`, or a quarter of the address space if that is limited.

    Raises `ConfigError` if the result is too small for a store.
    """
    limit, _ = resource.getrlimit(resource.RLIMIT_AS)
    if limit == resource.RLIM_INFINITY or limit // 4 >= wanted:
        return wanted
    allowed: int = limit // 4 // MIB * MIB
    if allowed < MAP_BYTES_MIN:
        raise ConfigError(
            f"the address space is limited to {limit // MIB} MiB, and the store maps a quarter of it: raise "
            f"the limit (LimitAS= of the systemd unit, ulimit -v) to {4 * MAP_BYTES_MIN // MIB} MiB or more"
        )
    return allowed


def open_env(path: Path, map_bytes: int, *, sync: bool = True) -> Any:
    """Open the environment in a file, and create it if needed. The caller keeps other processes out."""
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
    """Close an environment that is or was the store, on any thread."""
    with UNMAPPING:
        env.close()


def open_databases(env: Any, *, create: bool = True) -> dict[str, Any]:
    """Open all databases by name."""
    return {name: env.open_db(name.encode(), create=create) for name in DATABASES}


def append(txn: Any, database: Any, name: str, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
    """Append in key order. If a key is not above the last one, LMDB stops without an error, so this raises one."""
    _, added = txn.cursor(database).putmulti(zip(keys, values, strict=True), append=True)
    if added != len(keys):
        raise DamageError(f"store database {name}: it already has a key above {keys[added].hex()}; {REMEDY}")
