"""What a mirror writes, and where it goes on. Pure."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from attrs import define, evolve, field, frozen

from coord.limits import MIB

MARKS: Final = b"coord/mirror/"
"""Keys with this prefix say how far a mirror is. They are never mirrored."""
CHANGE_BYTES: Final = 32
"""What a change takes in a request besides key and value."""
PAGE_BYTES: Final = MIB
PAGE_KEYS_MAX: Final = 500


@frozen
class Change:
    """What happens to a key of the target. Without a value, it is deleted."""

    key: bytes
    value: bytes | None

    @property
    def size_bytes(self) -> int:
        """The size in a request."""
        return CHANGE_BYTES + len(self.key) + len(self.value or b"")


@frozen
class Route:
    """Which keys are mirrored: those with the prefix `source`. In the target, they have the prefix `target` instead."""

    source: bytes
    target: bytes

    def key(self, key: bytes) -> bytes:
        """Return the name of a key in the target. Raises `ValueError` if it cannot have that name."""
        found = self.target + key[len(self.source) :]
        if not found or found.startswith(MARKS):
            raise ValueError(f"{shown(key)} cannot become {shown(found)} in the target: choose another --dest-prefix")
        return found

    @property
    def mark(self) -> bytes:
        """The key of the target that says how far the mirror is."""
        return MARKS + self.target


def shown(key: bytes) -> str:
    """Return a key or a prefix for people."""
    return f"'{key.decode('utf-8', 'backslashreplace')}'"


def overlap(one: bytes, other: bytes) -> bool:
    """Tell whether a key can have both prefixes."""
    return one.startswith(other) or other.startswith(one)


@frozen
class Mark:
    """How far a mirror is. It is written in the same transaction as the changes.

    The target has all changes up to `revision`. If `part` is not 0, it has only so many of that last revision. Revision
    0 means that the ranges have to be compared.
    """

    cluster: int
    """The id of the source."""
    prefix: bytes
    """The prefix of the keys there."""
    owner: str
    """A random name of the process that writes. Only the last one may."""
    revision: int = 0
    part: int = 0
    equal_at_s: int = 0
    """The last time, since 1970, of which is known that the target had everything."""
    batch: int = 0
    """The lease of changes that an import stores in the target. If they are committed, the last one is a new mark."""

    @property
    def since(self) -> int:
        """The first revision that is missing, or missing in part."""
        return self.revision + (not self.part)

    def at(self, revision: int, part: int = 0) -> Mark:
        """Return the mark after more changes."""
        return evolve(self, revision=revision, part=part, batch=0)

    def to_value(self) -> bytes:
        """Return the value of the key, which people can read."""
        fields = {
            "source": f"{self.cluster:x}",
            "prefix": self.prefix.decode("utf-8", "surrogateescape"),
            "revision": self.revision,
            "part": self.part,
            "time": self.equal_at_s,
            "owner": self.owner,
            "batch": self.batch,
        }
        return json.dumps(fields).encode()

    @classmethod
    def from_value(cls, value: bytes) -> Mark:
        """Read what `to_value` has made. Raises `ValueError` for anything else."""
        try:
            fields = json.loads(value)
            prefix = str(fields["prefix"]).encode("utf-8", "surrogateescape")
            revision, part, at_s = (int(fields[name]) for name in ("revision", "part", "time"))
            return cls(
                int(fields["source"], 16), prefix, fields["owner"], revision, part, at_s, int(fields.get("batch", 0))
            )
        except (ValueError, KeyError, TypeError):
            raise ValueError(f"a key below {shown(MARKS)} is not from a mirror: {value[:100]!r}") from None


@frozen
class Step:
    """The changes of one revision, or the rest of them after the first `done`."""

    revision: int
    changes: Sequence[Change]
    done: int = 0

    def after(self, count: int) -> Step:
        """Return the step without its first changes."""
        return Step(self.revision, self.changes[count:], self.done + count)


@define
class Gathering:
    """Makes whole revisions of the events of a watch. The events of a large one come in several messages."""

    _open: Step | None = None

    def take(self, events: Iterable[tuple[int, Change]], *, is_part: bool) -> Iterator[Step]:
        """Yield the revisions that are complete. If `is_part`, the last one goes on in the next message."""
        changes: list[Change] = []
        revision = 0
        if self._open is not None:
            revision, changes, self._open = self._open.revision, list(self._open.changes), None
        for at, change in events:
            if at != revision and changes:
                yield Step(revision, changes)
                changes = []
            revision = at
            changes.append(change)
        if changes and is_part:
            self._open = Step(revision, changes)
        elif changes:
            yield Step(revision, changes)


@frozen
class Room:
    """How much one transaction takes besides the mark."""

    ops: int
    size_bytes: int

    def fill(self, changes: Iterable[Change]) -> Iterator[list[Change]]:
        """Yield the changes in groups that fit. One that is too large is alone in its group."""
        group: list[Change] = []
        size = 0
        for change in changes:
            size += change.size_bytes
            if group and (len(group) == self.ops or size > self.size_bytes):
                yield group
                group, size = [], change.size_bytes
            group.append(change)
        if group:
            yield group

    def fitting(self, changes: Iterable[Change]) -> int:
        """Return how many of the first changes fit."""
        return len(next(self.fill(changes)))


@frozen
class Batch:
    """What one transaction writes, and how far the mirror is then."""

    changes: Sequence[Change]
    revision: int
    part: int


@define
class Backlog:
    """Revisions that the target does not have yet."""

    room: Room
    _steps: deque[Step] = field(factory=deque)

    def add(self, step: Step) -> None:
        """Add the next revision."""
        self._steps.append(step)

    def batches(self) -> Iterator[Batch]:
        """Yield everything. A revision that fits is never split, and no batch has a key twice."""
        while self._steps:
            step = self._steps.popleft()
            count = self.room.fitting(step.changes)
            if count < len(step.changes):
                rest = step.after(count)
                self._steps.appendleft(rest)
                yield Batch(step.changes[:count], step.revision, rest.done)
            else:
                yield self._joined(step)

    def _joined(self, step: Step) -> Batch:
        """Add the revisions after `step`, while they fit whole."""
        changes = list(step.changes)
        keys = {change.key for change in changes}
        while self._steps:
            more = self._steps[0].changes
            both = [*changes, *more]
            if self.room.fitting(both) < len(both) or not keys.isdisjoint(change.key for change in more):
                break
            step, changes = self._steps.popleft(), both
            keys.update(change.key for change in more)
        return Batch(changes, step.revision, 0)


@define
class PageSize:
    """How many keys the next page of a range asks for, to get about `PAGE_BYTES`.

    etcd limits a page only by its keys, and tells no sizes beforehand. Small values say little of the next ones, so a
    page grows slowly, and shrinks at once.
    """

    keys: int = 8

    def saw(self, size_bytes: int) -> None:
        """Take the size of a page that was full."""
        fitting = PAGE_BYTES * self.keys // max(size_bytes, 1)
        self.keys = max(min(fitting, self.keys + max(self.keys // 8, 1), PAGE_KEYS_MAX), 1)

    def shrink(self) -> None:
        """Take that a page has not come."""
        self.keys = max(self.keys // 8, 1)


def differences(wanted: Iterable[tuple[bytes, bytes]], found: Iterable[tuple[bytes, bytes | None]]) -> Iterator[Change]:
    """Yield what makes the pairs `found` equal to those `wanted`. Both are in the order of their keys."""
    rest = iter(found)
    pair = next(rest, None)
    for key, value in wanted:
        while pair is not None and pair[0] < key:
            yield Change(pair[0], None)
            pair = next(rest, None)
        if pair is None or pair[0] > key:
            yield Change(key, value)
            continue
        if pair[1] != value:
            yield Change(key, value)
        pair = next(rest, None)
    while pair is not None:
        yield Change(pair[0], None)
        pair = next(rest, None)


@define
class Lag:
    """How far the target is behind, from what the source was seen to have at which time."""

    equal_at_s: float
    """The last time of which is known that the target has everything that the source had then."""
    revision: int = 0
    """The target has all changes up to here."""
    newest: int = 0
    """The source's last known revision."""
    _seen: list[tuple[int, float]] = field(factory=list)
    """The first and the last revision that was seen while the target did not have it, each with its time."""

    def saw(self, revision: int, now_s: float) -> None:
        """Take the source's present revision."""
        self.newest = revision
        self._seen = [*self._seen[:1], (revision, now_s)]
        self.reached(self.revision)

    def reached(self, revision: int) -> None:
        """Take that the target has all changes up to `revision`."""
        self.revision = revision
        while self._seen and self._seen[0][0] <= revision:
            self.equal_at_s = self._seen.pop(0)[1]

    @property
    def revisions(self) -> int:
        """How many revisions are missing. Some of them may be of other keys."""
        return max(self.newest - self.revision, 0)

    def seconds(self, now_s: float) -> float:
        """For how long the target may have been behind."""
        return now_s - self.equal_at_s
