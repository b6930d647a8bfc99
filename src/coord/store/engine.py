"""The interface to the store's disk side: LMDB in a node, and dicts that can lose commits in a simulation."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from typing import Protocol

from coord.mvcc.backend import Table
from coord.store.overlay import Segment

Pair = tuple[bytes, bytes]
"""A key and a value as they are stored, with the checksum."""
Switch = Callable[[], None]
"""Lets the engine use its packed copy. The event loop calls it, before any other commit or sync."""


class View(Protocol):
    """The committed data at one moment, for a snapshot."""

    @property
    def applied(self) -> tuple[int, int]:
        """The index and term of the data in this view (S6)."""

    def pairs(self, name: str) -> Iterator[Pair]:
        """Yield the stored pairs of the database `name` in key order. `check_values` checks them."""


class StoreView(View, Protocol):
    """A view of a store, which knows its length."""

    @property
    def pair_count(self) -> int:
        """How many pairs there are in all databases."""


class Stage(Protocol):
    """A new store that is built beside the one in use."""

    def put(self, name: str, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Add pairs as they are stored, in key order within each database."""

    def finish(self, index: int, term: int) -> None:
        """Set the applied index and term. On return, all data is safe against a power loss."""

    def close(self) -> None:
        """Close the files. A stage that was not finished is useless."""


class Engine(Protocol):
    """Keeps committed records and rows.

    Workers call `commit`, `sync`, `view` and `stage`, and run the steps of `repack`. The event loop calls the rest.
    """

    def applied(self) -> tuple[int, int]:
        """Return the index and term of the last commit, or `(0, 0)` for a new store."""

    def get(self, key: int) -> bytes | None:
        """Return a record, or None. Raises `DamageError` if its checksum is wrong."""

    def get_many(self, keys: Sequence[int]) -> list[bytes]:
        """Return records that exist. Raises `DamageError` if one is missing, or its checksum is wrong."""

    def join_ends(self, positions: Sequence[bytes], heads: Sequence[bytes], sizes: Sequence[int]) -> bytes:
        """See `Backend.join_ends`."""

    def sizes(self, keys: Sequence[int]) -> list[int]:
        """Return the sizes of records that exist. Raises `DamageError` if one is missing."""

    def scan(self, low: int, high: int) -> Iterator[tuple[int, int, bytes]]:
        """Yield `(revision, sub, record)` for `low <= key <= high`, as they are at the first step."""

    def record_count(self) -> int:
        """Return how many records were committed and not removed, without reading them."""

    def rows(self, table: Table) -> dict[bytes, bytes]:
        """Return the rows of a table."""

    def commit(self, segments: Sequence[Segment]) -> None:
        """Write segments in order, and the index and term of the last one, in one transaction.

        If the last is a spill, a restart does not find them until a commit follows whose last is none. Meanwhile `view`
        raises `DiskFullError`. After a `DiskFullError`, nothing was written, and the call can be repeated.
        """

    def sync(self) -> None:
        """Make all finished commits safe against a power loss (S4)."""

    def size(self) -> tuple[int, int, int]:
        """Return the size of the file, of the pages in use, and the largest size possible, in bytes."""

    @property
    def may_be_sparse(self) -> bool:
        """True if so much was removed that `repack` should run."""

    def repack(self, ratio: float) -> Iterator[Switch | None]:
        """Return the steps that measure the store, and replace it by a packed copy if it is sparse (S46).

        It is sparse if it uses `ratio` times the space that it needs, and always with 0. Commits may come between the
        steps. A `DiskFullError` ends them, and leaves the store as it was. `switch` and `close` end them too.
        """

    def use_reserve(self) -> None:
        """Let the store use the space that is kept free for deletes (S16)."""

    def restore_reserve(self) -> None:
        """Keep the reserve free again."""

    def view(self) -> AbstractContextManager[StoreView]:
        """Return the data that is committed at this moment. Later commits do not change it.

        To read it raises `DiskFullError` after the store was closed or replaced.
        """

    def stage(self) -> Stage:
        """Begin a new store beside this one. An earlier stage is dropped."""

    def switch(self) -> None:
        """Replace this store by the finished stage."""

    def switch_steps(self) -> Iterator[Switch]:
        """Return `switch` in two steps that use the disk. The call between them does not (S54).

        Until that call, reads see the old store, and nothing may be committed.
        """

    def end_views(self) -> None:
        """Let the open views fail soon, because the node shuts down."""

    def close(self) -> None:
        """Close the files."""
