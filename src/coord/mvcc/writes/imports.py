"""Imports that are too large for one transaction. They are all or nothing, whichever process is killed.

A client first uploads the parts, which changes no key. They belong to a lease, and are deleted with it. Then one write
commits the import. From then on the client is not needed: the leader proposes one entry to apply each part.

S51: a client cannot tell which keys will have a lease by the time a part is applied. So it can ask the import to
"spare" leased keys, which means to leave them unchanged.
"""

from __future__ import annotations

from collections.abc import Iterator
from struct import Struct
from typing import Any, Final

from attrs import define, field

from coord import errors
from coord.codec import decode_trusted, encode
from coord.errors import IMPORT_AGAIN, FailedPrecondition, ResourceExhausted
from coord.limits import IMPORT_BYTES_MAX, MIB
from coord.mvcc.auth.store import AuthStore
from coord.mvcc.backend import Backend, Table
from coord.mvcc.cluster import ID_KEY
from coord.mvcc.index.key_index import LEASE, KeyIndex
from coord.mvcc.leases.table import LeaseTable
from coord.mvcc.slicing import SliceBudget, Steps, run
from coord.protocol.features import IMPORTS, SPARED_LEASES
from coord.protocol.ops import Op

_PART_KEY: Final = Struct(">QQ")
_SPLIT_OFF: Final = 2**64 - 1
"""The reserved part number under which `split_off` stores the write that it takes out of a part."""
_ROW_BYTES: Final = 256
"""The overhead in bytes that each stored part counts towards `IMPORT_BYTES_MAX`, on top of its content."""


@define
class Import:
    """One import in progress, with the parts that are not applied yet."""

    user: str
    auth_state: list[Any]
    """`[is_enabled, revision]` of authentication when the permissions for the import's parts were checked."""
    is_committed: bool = False
    spared: int | None = None
    """How many puts were skipped because their key is attached to a different lease. None if this import overwrites
    such keys, as a mirror does."""
    parts: dict[int, bytes] = field(factory=dict)
    end: int = 0
    """One more than the highest number among the uploaded parts of this import. Once the import is committed, `parts`
    has no gaps from the next part to apply up to that highest number."""

    def add(self, number: int, row: bytes) -> None:
        """Add a part. Parts can arrive in any order."""
        self.parts[number] = row
        self.end = max(self.end, number + 1)


@define
class Imports:
    """All imports, by their lease."""

    backend: Backend
    leases: LeaseTable
    auth: AuthStore
    committed: dict[int, Import] = field(factory=dict)
    _open: dict[int, Import] = field(factory=dict)
    _bytes: int = 0

    @property
    def is_empty(self) -> bool:
        """True if no import is open or committed, so a downgrade to a release without imports is safe."""
        return not self._open and not self.committed

    def fit(self, version: int) -> bool:
        """Return True if a release of cluster version `version` could finish all current imports as requested."""
        if not IMPORTS.is_on(version):
            return self.is_empty
        return SPARED_LEASES.is_on(version) or all(one.spared is None for one in (self._open | self.committed).values())

    def load(self) -> None:
        """Load the stored imports. Each import's header row sorts before the rows of its parts."""
        for key, row in self.backend.rows(Table.IMPORTS):
            if len(key) == ID_KEY.size:
                found = Import(*decode_trusted(row))
                (self.committed if found.is_committed else self._open)[ID_KEY.unpack(key)[0]] = found
            else:
                found.add(_PART_KEY.unpack(key)[1], row)
                self._bytes += len(row) + _ROW_BYTES

    def add(self, user: str, lease: int, number: int, puts: list[Any], others: list[Any]) -> None:
        """Store one validated part of an import. If this raises `ApiError`, nothing has changed."""
        if lease not in self.leases:
            raise errors.lease_not_found()
        if self.auth.is_enabled:
            self._check_permissions(user, puts, others)
        found = self._open_import(user, lease) or Import(*self._auth_context(user))
        row = encode([puts, others])
        if lease in self.committed or number in found.parts:
            raise FailedPrecondition(f"coord: the import of lease {lease:x} has part {number} already, or is committed")
        if self._bytes + len(row) + _ROW_BYTES > IMPORT_BYTES_MAX:
            most = f"imports can hold {IMPORT_BYTES_MAX // MIB} MiB at once"
            raise ResourceExhausted(f"coord: {most}: nothing was written; split it, or use 'coord snapshot restore'")
        if lease not in self._open:
            self._open[lease] = found
            self._put_head(lease, found)
        found.add(number, row)
        self._bytes += len(row) + _ROW_BYTES
        self.backend.put_row(Table.IMPORTS, _PART_KEY.pack(lease, number), row)

    def spare(self, user: str, lease: int) -> int:
        """Make the uncommitted import of `lease` skip existing keys that are attached to a different lease.

        Return how many puts it has skipped so far. Raises `ApiError`, for example if the import's own lease has ended.
        """
        found = self.committed.get(lease) or self._open.get(lease)
        if found is not None and found.spared is not None:
            return found.spared
        if lease not in self.leases:
            # The import's lease has ended. The count of the keys that the import skipped was deleted with it, so it
            # cannot be reported.
            raise errors.lease_not_found()
        if (found := self._open_import(user, lease)) is not None:
            found.spared = 0
            self._put_head(lease, found)
        return 0

    def commit(self, user: str, lease: int, count: int) -> int:
        """Commit an import of `count` parts, and return how many parts are still to be applied.

        A `count` of 0 only polls that number. Raises `ApiError`.
        """
        if not count:
            return len(self.committed[lease].parts) if lease in self.committed else 0
        found = self._open_import(user, lease)
        if found is None:
            raise FailedPrecondition(f"coord: no import with lease {lease:x} is open: {IMPORT_AGAIN}")
        if len(found.parts) != count or found.end != count:
            text = f"coord: the import has {len(found.parts)} parts, not 0 to {count - 1}: {IMPORT_AGAIN}"
            raise FailedPrecondition(text)
        found.is_committed = True
        self.committed[lease] = self._open.pop(lease)
        self._put_head(lease, found)
        return count

    def puts_with(self, user: str, lease: int) -> Iterator[list[Any]]:
        """Yield the puts of an open import, and those of committed ones that are not applied yet."""
        found = self._open_import(user, lease)
        for one in () if found is None else (*self.committed.values(), found):
            for row in one.parts.values():
                yield from decode_trusted(row)[0]

    def due(self) -> Iterator[tuple[int, int]]:
        """Yield the lease and the number of the next part of each committed import."""
        for lease, found in self.committed.items():
            yield lease, _SPLIT_OFF if _SPLIT_OFF in found.parts else found.end - len(found.parts)

    def pop_due(self, lease: int, number: int) -> tuple[Import, list[Any], list[Any]] | None:
        """Remove the next part of a committed import, and return the import, the puts and the other writes.

        Return None if `number` is not the next part.
        """
        if (lease, number) not in self.due():
            return None
        found = self.committed[lease]
        puts, others = decode_trusted(self._remove(lease, found, number))
        if not found.parts:
            del self.committed[lease]
            self.backend.put_row(Table.IMPORTS, ID_KEY.pack(lease), None)
        return found, puts, others

    def without_spared(self, lease: int, found: Import, puts: list[Any], index: KeyIndex) -> list[Any]:
        """Filter out the puts to keys that have a different lease, if the import skips those, and count them."""
        if found.spared is None:
            return puts
        made = [put for put in puts if (state := index.state(put[0])) is None or state[LEASE] in (0, put[2])]
        found.spared += len(puts) - len(made)
        if found.parts:
            self._put_head(lease, found)
        elif found.spared and lease in self.leases:
            # This was the last part, but the client has yet to ask how many keys were skipped. Keep the count in an
            # empty open import, which is deleted with the lease.
            self._open[lease] = Import(found.user, found.auth_state, spared=found.spared)
            self._put_head(lease, self._open[lease])
        return made

    def drop(self, lease: int, budget: SliceBudget) -> Steps[None]:
        """Delete the import of a lease that has ended, unless the import is committed."""
        if (found := self._open.pop(lease, None)) is not None:
            for number in list(found.parts):
                self._remove(lease, found, number)
                if budget.should_yield(1):
                    yield
            self.backend.put_row(Table.IMPORTS, ID_KEY.pack(lease), None)

    def split_off(self, lease: int, number: int) -> int | None:
        """Move the first non-put write of the next part into a part of its own, and return the new part's number.

        The new part is the next to be applied. Return None if there is no such write. Only an offline replay may call
        this, because the stored rows are not updated.
        """
        if (lease, number) not in self.due():
            return None
        found = self.committed[lease]
        puts, others = decode_trusted(found.parts[number])
        if not others:
            return None
        first = encode([[], others[:1]])
        rest = encode([puts, others[1:]])
        self._bytes += len(first) + len(rest) + _ROW_BYTES - len(found.parts[number])
        found.parts |= {_SPLIT_OFF: first, number: rest}
        return _SPLIT_OFF

    def abandon(self) -> bool:
        """Drop the remaining parts of all committed imports, at the end of a point-in-time replay.

        Return True if an import was already partly applied.
        """
        has_begun = any(number for _, number in self.due())
        for lease in list(self.committed):
            self._open[lease] = self.committed.pop(lease)
            run(self.drop(lease, SliceBudget()))
        return has_begun

    def _check_permissions(self, user: str, puts: list[Any], others: list[Any]) -> None:
        if others or any(lease for _, _, lease in puts):
            # Require root. The keys attached to a lease can change before the part is applied, so permissions on them
            # cannot be checked now.
            self.auth.check_root(user, "an import of leases, users, roles or deletes")
        for put in puts:
            self.auth.check(user, Op.PUT, put)

    def _auth_context(self, user: str) -> tuple[str, list[Any]]:
        return user if self.auth.is_enabled else "", [self.auth.is_enabled, self.auth.revision]

    def _open_import(self, user: str, lease: int) -> Import | None:
        """Return the open import of `lease`, or None. Raises `FailedPrecondition` if users or roles have changed.

        Permissions are checked when each part is uploaded and not again at commit, so they must stay the same
        throughout.
        """
        found = self._open.get(lease)
        if found is not None and (found.user, found.auth_state) != self._auth_context(user):
            raise FailedPrecondition(f"coord: users or roles have changed since the import began: {IMPORT_AGAIN}")
        return found

    def _put_head(self, lease: int, found: Import) -> None:
        spared = [] if found.spared is None else [found.spared]
        row = encode([found.user, found.auth_state, found.is_committed, *spared])
        self.backend.put_row(Table.IMPORTS, ID_KEY.pack(lease), row)

    def _remove(self, lease: int, found: Import, number: int) -> bytes:
        row = found.parts.pop(number)
        self._bytes -= len(row) + _ROW_BYTES
        self.backend.put_row(Table.IMPORTS, _PART_KEY.pack(lease, number), None)
        return row
