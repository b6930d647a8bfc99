"""What a snapshot leaves out while members of release 0.1 may get it (S36)."""

from __future__ import annotations

from collections.abc import Iterator

from attrs import frozen

from coord.mvcc.backend import Table
from coord.mvcc.restored import read_meta
from coord.protocol.features import USERS
from coord.store.engine import Pair, View
from coord.store.layout import open_value


@frozen
class ForItsVersion:
    """A `View` without the row that deleted users leave, at a cluster version without users. Release 0.1 refuses it."""

    view: View

    @property
    def applied(self) -> tuple[int, int]:
        """See `View`."""
        return self.view.applied

    def pairs(self, name: str) -> Iterator[Pair]:
        """See `View`."""
        if name == Table.AUTH:
            rows = (read_meta(open_value(Table.META, *pair)) for pair in self.view.pairs(Table.META))
            if not all(USERS.is_on(meta.cluster_version) for meta in rows):
                return iter(())
        return self.view.pairs(name)
