"""Wrappers around a view of the store that omit data from the snapshot that is written from it.

One omits the key that signs auth tokens, and the other omits data that an older release would refuse.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property

from attrs import frozen

from coord.mvcc.auth.rows import with_token_key
from coord.mvcc.backend import Table
from coord.mvcc.revisions.restore import read_meta
from coord.protocol.features import USERS
from coord.store.engine import Pair, View
from coord.store.layout import open_value, seal_value


@frozen
class WithoutTokenKey:
    """A `View` without the key that signs auth tokens. A restored cluster makes a new one.

    Whoever finds a backup must not be able to log in to the cluster that it is from.
    """

    view: View

    @property
    def applied(self) -> tuple[int, int]:
        return self.view.applied

    def pairs(self, name: str) -> Iterator[Pair]:
        return _without_token_key(self.view.pairs(name)) if name == Table.AUTH else self.view.pairs(name)


def _without_token_key(pairs: Iterator[Pair]) -> Iterator[Pair]:
    for key, value in pairs:
        # `open_value` verifies the old checksum first, so that computing a new checksum cannot hide corruption.
        yield key, seal_value(key, with_token_key(key, open_value(Table.AUTH, key, value), b""))


@frozen
class ForOldestRelease:
    """A `View` that omits the authentication table while the cluster version is too low to support users.

    At such a version, the table can still hold a row that is left over from deleted users. Members that run release 0.1
    may receive the snapshot, and they would refuse that row (S36).
    """

    view: View

    @property
    def applied(self) -> tuple[int, int]:
        return self.view.applied

    def pairs(self, name: str) -> Iterator[Pair]:
        pairs = self.view.pairs(name)
        return (pair for pair in pairs if self._has_users) if name == Table.AUTH else pairs

    @cached_property
    def _has_users(self) -> bool:
        rows = (read_meta(open_value(Table.META, *pair)) for pair in self.view.pairs(Table.META))
        return all(USERS.is_on(meta.cluster_version) for meta in rows)
