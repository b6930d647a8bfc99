"""Tracks a mirror's progress: the checkpoint that it stores in the target cluster, and its lag. Pure."""

from __future__ import annotations

import json
from typing import Final

from attrs import define, evolve, field, frozen

CHECKPOINTS: Final = b"coord/mirror/"
"""The prefix of the keys that hold checkpoints."""


@frozen
class Checkpoint:
    """A mirror's position, which is written to the target in the same transaction as the copied changes.

    The target has all changes up to the source's `revision`. If `part` is not 0, it has only the first `part` events
    of that revision, and may lack those of them whose key the revision changes again. Revision 0 means that a full copy
    is under way, so that the target equals no revision.
    """

    cluster: int
    """The cluster id of the source."""
    prefix: bytes
    """The prefix of the mirrored keys in the source cluster."""
    owner: str
    """A random id of the mirror process that owns the checkpoint. Only the process that took over last may write."""
    revision: int = 0
    part: int = 0
    synced_at_s: int = 0
    """The last Unix time at which the target is known to have been fully up to date with the source."""
    batch: int = 0
    """The lease id of a batch that `coord import` is uploading to the target, or 0. That batch's last write replaces
    the checkpoint, or deletes it at the end of the import."""
    began_at: int = 0
    """The target's revision when `coord import` began, or 0 if the target had no work queues or scheduled jobs then.
    The import must not change the ones that existed at this revision. Those created later are its own copies."""
    leased: int = 0
    """The digest of the copies whose keys have a lease in the source: see `leased_copies.py`. A release that does not
    know this field drops it, so it is never out of date."""

    @property
    def since(self) -> int:
        """The first source revision that the target lacks, wholly or in part. The watch resumes from it."""
        return self.revision + (not self.part)

    def at(self, revision: int, part: int = 0) -> Checkpoint:
        """Return a copy of the checkpoint at a new position, with no pending batch."""
        return evolve(self, revision=revision, part=part, batch=0)

    def to_value(self) -> bytes:
        """Serialize the checkpoint as human-readable JSON, to be stored as the value of its key."""
        fields = {
            "source": f"{self.cluster:x}",
            "prefix": self.prefix.decode("utf-8", "surrogateescape"),
            "revision": self.revision,
            "part": self.part,
            "time": self.synced_at_s,
            "owner": self.owner,
            "batch": self.batch,
            "began_at": self.began_at,
            "leased": f"{self.leased:x}",
        }
        return json.dumps(fields).encode()

    @classmethod
    def from_value(cls, value: bytes) -> Checkpoint:
        """Parse a value written by `to_value`. Raises `ValueError` for anything else."""
        try:
            fields = json.loads(value)
            prefix = str(fields["prefix"]).encode("utf-8", "surrogateescape")
            revision, part, at_s = (int(fields[name]) for name in ("revision", "part", "time"))
            batch, began_at = (int(fields.get(name, 0)) for name in ("batch", "began_at"))
            cluster, leased = int(fields["source"], 16), int(fields.get("leased", "0"), 16)
            return cls(cluster, prefix, fields["owner"], revision, part, at_s, batch, began_at, leased)
        except ValueError, KeyError, TypeError:
            raise ValueError(
                f"a key below '{CHECKPOINTS.decode()}', where mirrors record their progress, has a value that is not "
                f"a mirror's checkpoint: {value[:100]!r}"
            ) from None


@define
class Lag:
    """Estimates how far the target is behind, from samples of the source's revision at known times."""

    synced_at_s: float
    """The latest time such that the target now has everything that the source had then."""
    revision: int = 0
    """The target has all changes up to this source revision."""
    newest: int = 0
    """The source's last known revision."""
    _seen: list[tuple[int, float]] = field(factory=list)
    """The oldest and the newest sample of the source's revision that the target has not reached yet, as (revision,
    time)."""

    def observe(self, revision: int, now_s: float) -> None:
        """Record the source's current revision."""
        self.newest = revision
        self._seen = [*self._seen[:1], (revision, now_s)]
        self.reached(self.revision)

    def reached(self, revision: int) -> None:
        """Record that the target has all changes up to `revision`."""
        self.revision = revision
        while self._seen and self._seen[0][0] <= revision:
            self.synced_at_s = self._seen.pop(0)[1]

    @property
    def revisions(self) -> int:
        """How many source revisions the target is behind. Some of them may only affect keys that are not mirrored."""
        return max(self.newest - self.revision, 0)

    def seconds(self, now_s: float) -> float:
        """Return an upper bound on how many seconds the target is behind the source."""
        return now_s - self.synced_at_s
