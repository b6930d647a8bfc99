"""A copy of the store with full pages, which is made between the store's commits (S46).

It takes the databases one by one, in key order. A commit notes the keys that it changes, and the next step copies them
again. So no read transaction stays open, and an error of the copy never fails a commit.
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
"""Records come last, so new ones are always ahead of the copy."""


@define
class PackedCopy:
    """Copies `source` to `env`. Only the thread that commits uses it."""

    _source: Any
    _source_databases: dict[str, Any]
    env: Any
    databases: dict[str, Any]
    _left: dict[str, bytes] = field(factory=lambda: dict.fromkeys(_ORDER, b""))
    """The unfinished databases, each with the last key that is copied."""
    _changed: dict[str, set[bytes]] = field(factory=lambda: defaultdict(set))
    _behind: float = 0.0
    """What was committed since the last step, in slices. The next step does that much more, so the copy ends."""

    def committed(self, segment: Segment) -> None:
        """Note what a commit has changed."""
        self._changed[OWN].add(APPLIED_KEY)
        self._changed[RECORDS].update(position.to_bytes(12, "big") for position in segment.removals)
        for table, rows in segment.rows.items():
            self._changed[table.value].update(rows)
        self._behind += segment.size_bytes / REPACK_STEP_BYTES + len(segment.records) / REPACK_STEP_PAIRS

    def step(self) -> bool:
        """Copy some more. Return True if the copy is equal to the store, until the next commit."""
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
            # The copy has counts of its own. It must not hide that the store has lost something.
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
        """Return True if the database has no more pairs."""
        database = self._source_databases[name]
        if pairs := list(pairs_after(source, database, self._left[name])):
            keys, values = zip(*pairs, strict=True)
            check_values(name, keys, values)
            append(target, self.databases[name], name, keys, values)
            self._left[name] = keys[-1]
        return not any(pairs_after(source, database, self._left[name]))


@define(eq=False)
class ReplacedFile:
    """The file that a copy has replaced. Views that began before go on reading it, and its last user frees it."""

    env: Any
    _file: File
    users: set[object]
    _lock: threading.Lock = field(factory=threading.Lock)

    def release(self, user: object) -> None:
        """Remove a user, on any thread. For the last one, this takes a while."""
        with self._lock:
            is_last = self.users == {user}
            self.users.discard(user)
        if is_last:
            close_env(self.env)
            free_gradually(self._file)
