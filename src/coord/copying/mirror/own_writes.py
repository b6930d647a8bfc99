"""Tells a running mirror's own writes in the target from those of others, by their revisions. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from attrs import define, field

from coord.copying.mirror.changes import Change

KEYS_MAX: Final = 500_000
"""How many keys are remembered, in about 50 MB. Forgetting them is safe: a key that the mirror no longer knows looks
like somebody else's, so the mirror verifies the whole target before it changes that key."""


@define
class OwnWrites:
    """Knows up to which revision of the target each key was changed only by the mirror.

    While nobody else writes to the target cluster, one revision describes all keys. Otherwise the mirror cannot tell
    which keys the revisions between its own have changed, and remembers the revision of each key that it puts.
    """

    is_complete: bool = field(default=False, init=False)
    """True if no write of the mirror is unknown, so that a later revision of a key proves another writer."""
    _verified_at: int = field(default=0, init=False)
    _revisions: dict[int, int] = field(factory=dict, init=False)
    """The revision of each key that the mirror has put since `_verified_at`, by the key's hash, which is smaller."""
    sent: Sequence[Change] = field(default=(), init=False)
    """The changes of the last write, until it is confirmed. The target may apply it although the answer is lost."""

    def start_at(self, revision: int) -> None:
        """Take all keys for the mirror's own, as the target had them at `revision`."""
        self._verified_at = revision
        self._revisions.clear()
        self.is_complete = True

    def forget_all(self) -> None:
        """Take no key for the mirror's own, so that the next change of an existing key needs a verification."""
        self.start_at(0)
        self.is_complete = False

    def revision_of(self, key: bytes) -> int:
        """Return the highest mod revision that `key` has if nobody else has written it."""
        return self._revisions.get(hash(key), self._verified_at)

    def confirm(self, revision: int) -> None:
        """Record that the changes that were sent have moved the checkpoint key to the target's `revision`."""
        sent, self.sent = self.sent, ()
        if revision == self._verified_at + 1:
            self._verified_at = revision
            return
        for change in sent:
            if change.value is None:
                self._revisions.pop(hash(change.key), None)
            else:
                self._revisions[hash(change.key)] = revision
        if len(self._revisions) > KEYS_MAX:
            self._revisions.clear()
            self.is_complete = False
