"""What a snapshot leaves out while members of release 0.1 may get it (S36)."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property

from attrs import frozen

from coord.mvcc.backend import Table
from coord.mvcc.restore import read_meta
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
        pairs = self.view.pairs(name)
        return (pair for pair in pairs if self._has_users) if name == Table.AUTH else pairs

    @cached_property
    def _has_users(self) -> bool:
        rows = (read_meta(open_value(Table.META, *pair)) for pair in self.view.pairs(Table.META))
        return all(USERS.is_on(meta.cluster_version) for meta in rows)
