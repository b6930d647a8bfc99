"""What a new cluster does with the imports that were under way in the old one. They stay atomic."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from attrs import define, field

from coord.codec import decode_trusted
from coord.mvcc.cluster import ID_KEY
from coord.mvcc.writes.imports import Import
from coord.store.engine import Pair
from coord.store.layout import CHECKSUM_BYTES


@define
class UnfinishedImports:
    """Filters the stored rows of imports. `notes` tell the operator what became of those that were committed."""

    notes: list[str] = field(factory=list)
    _head: Pair | None = None
    """That of a committed import, until its first row of a part comes."""
    _is_kept: bool = False

    def kept(self, rows: Iterable[Pair]) -> Iterator[Pair]:
        """Yield the rows of the imports that have changed something. Call it with all rows, in key order."""
        for key, row in rows:
            if len(key) == ID_KEY.size:
                is_committed = Import(*decode_trusted(row[CHECKSUM_BYTES:])).is_committed
                self._head = (key, row) if is_committed else None
                self._is_kept = False
            elif self._head is not None:
                # Parts are applied from number 0 on, and their rows go then.
                self._is_kept = any(key[ID_KEY.size :])
                if self._is_kept:
                    self.notes.append("An import was written in part. The cluster writes the rest when it starts.")
                    yield self._head
                else:
                    self.notes.append("An import had written nothing yet, and is left out. Repeat it if you want it.")
                self._head = None
            if self._is_kept:
                yield key, row
