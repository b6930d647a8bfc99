"""Remembers which of a mirror's copies are of keys that have a lease in the source. Pure.

A copy has no lease (S51), and its name proves nothing: `orders/1f` looks like a lock. So the fact is stored (S50).
The only place for it is the checkpoint, because the target's user may have no permission for another key. That is
written in every transaction, and cannot list thousands of sessions. It holds one digest of all such copies instead.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b
from typing import Final

from attrs import define, field

_FINGERPRINT_BYTES: Final = 32
DOUBTS_MAX: Final = 192
"""For how many copies a digest can tell whether it includes them. Each uses up one of its 256 bits, and the other 64
rule out a match by chance."""


def fingerprint(key: bytes, value: bytes) -> int:
    """Return a copy's share of the digest. The value counts, so that another writer's value never passes for a copy."""
    return int.from_bytes(blake2b(b"%d %b%b" % (len(key), key, value), digest_size=_FINGERPRINT_BYTES).digest())


@define
class LeasedCopies:
    """A set of copies, by their names in the target."""

    digest: int = 0
    """The exclusive or of their fingerprints."""
    _copies: dict[int, tuple[int, int]] = field(factory=dict)
    """The fingerprint and the lease of each, by the key's hash, which is smaller than the key."""

    def note(self, key: bytes, value: bytes | None, lease: int) -> None:
        """Record that the source has put a key, with a lease or without, or has deleted it if `value` is None."""
        if old := self._copies.pop(hash(key), None):
            self.digest ^= old[0]
        if lease and value is not None:
            self.add(key, value, lease)

    def add(self, key: bytes, value: bytes, lease: int) -> None:
        """Add a copy that is not in the set. `lease` is 0 if its id is not known."""
        share = fingerprint(key, value)
        self._copies[hash(key)] = share, lease
        self.digest ^= share

    def lease_of(self, key: bytes) -> int | None:
        """Return the lease with which a copy was added, or None if it is not in the set."""
        found = self._copies.get(hash(key))
        return None if found is None else found[1]


def explain(difference: int, fingerprints: Sequence[int]) -> list[bool] | None:
    """Return which of the fingerprints make up the `difference` of two digests, or None if no choice of them does.

    This is Gaussian elimination over bits. The low bits of each row record which fingerprints went into it.
    """
    count = len(fingerprints)
    rows: list[int] = []

    def reduced(row: int) -> int:
        for other in rows:
            row = min(row, row ^ other)
        return row

    for place, share in enumerate(fingerprints):
        rows.append(reduced(share << count | 1 << place))
    rest = reduced(difference << count)
    return None if rest >> count else [bool(rest >> place & 1) for place in range(count)]
