"""Decides what a restore or a recovery does with imports that were in progress in the old cluster.

Imports stay atomic: one that has written something is kept, so that the new cluster finishes it. Others are dropped.
"""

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
    """Filters the stored rows of unfinished imports.

    `notes` collects messages for the operator about what became of the imports that were committed.
    """

    notes: list[str] = field(factory=list)
    _head: Pair | None = None
    """The stored header of the committed bulk import that is being examined. It is held back until the import's first
    data row shows whether the import has written any keys yet, and so must be kept."""
    _is_kept: bool = False

    def kept(self, rows: Iterable[Pair]) -> Iterator[Pair]:
        """Filter the stored state of unfinished bulk imports, and yield only that of imports which have written keys.

        Call this with all rows of the imports' table, in key order.
        """
        for key, row in rows:
            if len(key) == ID_KEY.size:
                is_committed = Import(*decode_trusted(row[CHECKSUM_BYTES:])).is_committed
                self._head = (key, row) if is_committed else None
                self._is_kept = False
            elif self._head is not None:
                # A bulk import is stored in parts, which are applied in order from number 0, and deleted once applied.
                # So if the first remaining part's number is not 0, the import has already written some keys and must be
                # kept.
                self._is_kept = any(key[ID_KEY.size :])
                if self._is_kept:
                    self.notes.append(
                        "The data contains a partly applied import. The cluster applies the rest when it starts."
                    )
                    yield self._head
                else:
                    self.notes.append(
                        "The data contains an unfinished import that had not written any keys yet, so it was dropped. "
                        "Run the import again if you need it."
                    )
                self._head = None
            if self._is_kept:
                yield key, row
