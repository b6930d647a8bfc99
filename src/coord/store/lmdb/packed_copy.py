"""Builds a copy of the store with densely packed pages, in steps between the store's commits (S46).

The databases are copied one by one, in key order. Each commit records the keys that it changed, and the next step
copies those keys again. So no read transaction stays open between steps, and an error in the copy never fails a commit.
"""

from __future__ import annotations

import threading
from collections import defaultdict
from typing import Any, Final

from attrs import define, field

from coord.disk import File
from coord.limits import REPACK_STEP_BYTES, REPACK_STEP_PAIRS
from coord.store.large_files import free_gradually
from coord.store.layout import APPLIED_KEY, DATABASES, OWN, RECORDS, check_count, check_values
from coord.store.lmdb.env import append, close_env
from coord.store.lmdb.packing import pairs_after
from coord.store.overlay import Segment

_ORDER: Final = (*(name for name in DATABASES if name != RECORDS), RECORDS)
"""The order in which the databases are copied. Records come last, so that newly appended records are always in the part
that is still to be copied."""


@define
class PackedCopy:
    """Copies the store `source` into `env` step by step. Only the thread that commits to the store may use it."""

    _source: Any
    _source_databases: dict[str, Any]
    env: Any
    databases: dict[str, Any]
    _left: dict[str, bytes] = field(factory=lambda: dict.fromkeys(_ORDER, b""))
    """For each database that is not completely copied yet, the last key copied so far."""
    _changed: dict[str, set[bytes]] = field(factory=lambda: defaultdict(set))
    _behind: float = 0.0
    """How much was committed to the store since the last step, measured in the amount that one step copies. The next
    step copies that much extra, so that the copy finishes even under constant writes."""

    def committed(self, segment: Segment) -> None:
        """Record the keys that a commit to the store has changed, so that the next step copies them again."""
        self._changed[OWN].add(APPLIED_KEY)
        self._changed[RECORDS].update(position.to_bytes(12, "big") for position in segment.removals)
        for table, rows in segment.rows.items():
            self._changed[table.value].update(rows)
        self._behind += segment.size_bytes / REPACK_STEP_BYTES + len(segment.records) / REPACK_STEP_PAIRS

    def step(self) -> bool:
        """Copy the next part of the store.

        Return True if the copy now equals the store, as it will until the next commit.
        """
        slices = 1 + round(self._behind)
        self._behind = 0.0
        with self._source.begin() as source, self.env.begin(write=True) as target:
            self._copy_changes(source, target)
            while self._left and slices:
                name = next(iter(self._left))
                if self._copy_slice(source, target, name):
                    del self._left[name]
                else:
                    slices -= 1
            if self._left:
                return False
            # Compare the copy's entry counts with the store's. The copy's counts are consistent by construction, so
            # without this check a repack would hide that the store has lost pairs.
            for name, database in self._source_databases.items():
                check_count(name, target.stat(self.databases[name])["entries"], source.stat(database)["entries"])
        return True

    def _copy_changes(self, source: Any, target: Any) -> None:
        for name, keys in self._changed.items():
            for key in sorted(keys):
                if name in self._left and key > self._left[name]:
                    break
                if (stored := source.get(key, db=self._source_databases[name])) is None:
                    target.delete(key, db=self.databases[name])
                else:
                    target.put(key, stored, db=self.databases[name])
        self._changed.clear()

    def _copy_slice(self, source: Any, target: Any, name: str) -> bool:
        """Copy the next batch of pairs of the database `name`. Return True if none are left to copy."""
        database = self._source_databases[name]
        if pairs := list(pairs_after(source, database, self._left[name])):
            keys, values = zip(*pairs, strict=True)
            check_values(name, keys, values)
            append(target, self.databases[name], name, keys, values)
            self._left[name] = keys[-1]
        return not any(pairs_after(source, database, self._left[name]))


@define(eq=False)
class ReplacedFile:
    """The store's old file, after a packed copy has replaced it.

    Views that were opened earlier go on reading it. Its space is freed when the last of its `users` releases it.
    """

    env: Any
    _file: File
    users: set[object]
    _lock: threading.Lock = field(factory=threading.Lock)

    def release(self, user: object) -> None:
        """Record that `user` no longer needs the store's old file, which a packed copy has replaced.

        Any thread may call this. The call for the last user also closes and frees the file, which takes a while.
        """
        with self._lock:
            is_last = self.users == {user}
            self.users.discard(user)
        if is_last:
            close_env(self.env)
            free_gradually(self._file)
