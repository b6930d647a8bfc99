"""How far a mirror is: the checkpoint that it keeps in the target, and its lag. Pure."""

from __future__ import annotations

import json
from typing import Final

from attrs import define, evolve, field, frozen

CHECKPOINTS: Final = b"coord/mirror/"
"""The prefix of the keys that hold checkpoints."""


@frozen
class Checkpoint:
    """How far a mirror is. It is written in the same transaction as the changes.

    The target has all changes up to `revision`. If `part` is not 0, it has only so many of that last revision. Revision
    0 means that the ranges have to be compared.
    """

    cluster: int
    """The id of the source."""
    prefix: bytes
    """The prefix of the keys there."""
    owner: str
    """A random name of the process that writes. Only the latest one may write."""
    revision: int = 0
    part: int = 0
    synced_at_s: int = 0
    """The last Unix time at which the target is known to have had everything."""
    batch: int = 0
    """The lease of changes that an import stores in the target. The last of them is a new checkpoint."""
    began_at: int = 0
    """The target's revision when an import began, if it had queues or jobs then. Later ones are the import's copies."""

    @property
    def since(self) -> int:
        """The first revision that is missing, or missing in part."""
        return self.revision + (not self.part)

    def at(self, revision: int, part: int = 0) -> Checkpoint:
        """Return the checkpoint after more changes."""
        return evolve(self, revision=revision, part=part, batch=0)

    def to_value(self) -> bytes:
        """Return the value of the key, which people can read."""
        fields = {
            "source": f"{self.cluster:x}",
            "prefix": self.prefix.decode("utf-8", "surrogateescape"),
            "revision": self.revision,
            "part": self.part,
            "time": self.synced_at_s,
            "owner": self.owner,
            "batch": self.batch,
            "began_at": self.began_at,
        }
        return json.dumps(fields).encode()

    @classmethod
    def from_value(cls, value: bytes) -> Checkpoint:
        """Read what `to_value` has made. Raises `ValueError` for anything else."""
        try:
            fields = json.loads(value)
            prefix = str(fields["prefix"]).encode("utf-8", "surrogateescape")
            revision, part, at_s = (int(fields[name]) for name in ("revision", "part", "time"))
            batch, began_at = (int(fields.get(name, 0)) for name in ("batch", "began_at"))
            return cls(int(fields["source"], 16), prefix, fields["owner"], revision, part, at_s, batch, began_at)
        except (ValueError, KeyError, TypeError):
            raise ValueError(f"a key below '{CHECKPOINTS.decode()}' is not from a mirror: {value[:100]!r}") from None


@define
class Lag:
    """How far the target is behind, from the revisions that the source had at known times."""

    synced_at_s: float
    """The last time at which the source had nothing that the target lacks now."""
    revision: int = 0
    """The target has all changes up to here."""
    newest: int = 0
    """The source's last known revision."""
    _seen: list[tuple[int, float]] = field(factory=list)
    """The first and the last revision that was seen while the target did not have it, each with its time."""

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
        """How many revisions are missing. Some of them may be of other keys."""
        return max(self.newest - self.revision, 0)

    def seconds(self, now_s: float) -> float:
        """For how long the target may have been behind."""
        return now_s - self.synced_at_s
