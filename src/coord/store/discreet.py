"""What a backup leaves out: whoever finds one must not be able to log in to the cluster that it is from."""

from __future__ import annotations

from collections.abc import Iterator

from attrs import frozen

from coord.mvcc.auth.rows import with_token_key
from coord.mvcc.backend import Table
from coord.store.engine import Pair, View
from coord.store.layout import open_value, seal_value


@frozen
class Discreet:
    """A `View` without the key that signs logins. A restored cluster makes a new one."""

    view: View

    @property
    def applied(self) -> tuple[int, int]:
        """See `View`."""
        return self.view.applied

    def pairs(self, name: str) -> Iterator[Pair]:
        """See `View`."""
        return _without_token_key(self.view.pairs(name)) if name == Table.AUTH else self.view.pairs(name)


def _without_token_key(pairs: Iterator[Pair]) -> Iterator[Pair]:
    for key, value in pairs:
        # `open_value` checks it, because a new checksum must not hide damage.
        yield key, seal_value(key, with_token_key(key, open_value(Table.AUTH, key, value), b""))
