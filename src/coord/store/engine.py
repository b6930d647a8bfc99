"""The interface to the store's on-disk engine.

A node implements it with LMDB. A simulation implements it with dicts, and can lose commits as a power failure would.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from typing import Protocol

from coord.mvcc.backend import Table
from coord.store.overlay import Segment

Pair = tuple[bytes, bytes]
"""A key and its value in their stored form, in which the value includes its checksum."""
type Switch = Callable[[], None]
"""A callback that makes the engine use a replacement file, such as a packed copy. The event loop must call it before
any further commit or sync."""


class View(Protocol):
    """The committed data at one moment, for a snapshot."""

    @property
    def applied(self) -> tuple[int, int]:
        """The index and term of the data in this view (S6)."""

    def pairs(self, name: str) -> Iterator[Pair]:
        """Yield the stored pairs of the database `name` in key order. Use `check_values` to verify their checksums."""


class StoreView(View, Protocol):
    """A `View` of a store that also knows how many key-value pairs it holds."""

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
        """Close the staged store's files. If `finish` was not called, the staged store can never be used."""


class Engine(Protocol):
    """Stores the committed records (versions of keys) and rows (other replicated state).

    Worker threads call `commit`, `sync`, `view`, `stage`, `use_reserve` and `restore_reserve`, and run the steps of
    `repack` and `switch_steps`. The event loop calls the methods that read records and rows. Both call `size`.
    """

    def applied(self) -> tuple[int, int]:
        """Return the index and term of the last commit, or `(0, 0)` for a new store."""

    def get(self, key: int) -> bytes | None:
        """Return a record, or None. Raises `DamageError` if its checksum is wrong."""

    def get_many(self, keys: Sequence[int]) -> list[bytes]:
        """Return the records with these keys, which must all exist.

        Raises `DamageError` if one is missing, or its checksum is wrong.
        """

    def join_ends(self, positions: Sequence[bytes], heads: Sequence[bytes], sizes: Sequence[int]) -> bytes:
        """Return one byte string in which each of `heads` is followed by the end of the matching stored record.

        `positions` says which records to read, and `sizes` how many of their last bytes to take. This builds a range
        response from the stored values without decoding the records. See `Backend.join_ends`.
        """

    def sizes(self, keys: Sequence[int]) -> list[int]:
        """Return the sizes of the records with these keys, which must all exist.

        Raises `DamageError` if one is missing.
        """

    def scan(self, low: int, high: int) -> Iterator[tuple[int, int, bytes]]:
        """Yield the records (versions of keys) whose store keys are from `low` to `high` inclusive, in order.

        A store key is `revision << 32 | sub`, where `sub` numbers the changes within a revision. Each item is
        `(revision, sub, record)`. The data is as of the start of the iteration.
        """

    def record_count(self) -> int:
        """Return how many records were committed and not removed, without reading them."""

    def rows(self, table: Table) -> dict[bytes, bytes]:
        """Return the rows of a table."""

    def commit(self, segments: Sequence[Segment]) -> None:
        """Write batches of applied changes in order, with the last one's log index and term, in one transaction.

        If the last batch is a spill (part of an entry that is too large for memory), a restart does not see the data
        until a later commit ends with an ordinary batch. Until then, `view` raises `DiskFullError`. If `commit` itself
        raises `DiskFullError`, nothing was written, and the call can be repeated.
        """

    def sync(self) -> None:
        """Make all finished commits safe against a power loss (S4)."""

    def size(self) -> tuple[int, int, int]:
        """Return the size of the file, of the pages in use, and the largest size possible, in bytes."""

    @property
    def may_be_sparse(self) -> bool:
        """True if so much data was removed that the file's pages may be sparse, and `repack` should run."""

    def repack(self, ratio: float) -> Iterator[Switch | None]:
        """Return an iterator whose steps measure the store, and replace it with a packed copy if it is sparse (S46).

        The store is sparse if it uses at least `ratio` times the space that it needs. A `ratio` of 0 forces a repack.
        Commits may happen between the steps. A `DiskFullError` ends the repack, and leaves the store as it was.
        `switch` and `close` end it too.
        """

    def use_reserve(self) -> None:
        """Let the store use the space that is kept free for deletes (S16)."""

    def restore_reserve(self) -> None:
        """Stop the store from using the space that is reserved for deletes. This undoes `use_reserve`."""

    def view(self) -> AbstractContextManager[StoreView]:
        """Return a view of the data that is committed at this moment. Later commits do not change the view.

        Reading from the view raises `DiskFullError` once the store has been closed or replaced.
        """

    def stage(self) -> Stage:
        """Start building a new store beside this one, and discard any store that was staged earlier."""

    def switch(self) -> None:
        """Replace this store with the staged store, which must be finished."""

    def switch_steps(self) -> Iterator[Switch]:
        """Replace this store with the newly built (staged) one in two steps, so that a worker can do the disk I/O.

        The first step switches the files on disk and opens the new store. It yields a callback for the event loop,
        which makes the switch in memory without touching the disk (S54). Until the callback is called, reads see the
        old store, and nothing may be committed. The second step, run after the callback, closes the old store.
        """

    def end_views(self) -> None:
        """Make reads from all open views fail promptly, because the node is shutting down."""

    def close(self) -> None:
        """Close the files."""
