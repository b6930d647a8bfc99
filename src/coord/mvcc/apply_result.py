"""The result of applying an entry: answers, events, and what other actors must learn."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, overload

from attrs import define, field

from coord.codec import NULL
from coord.mvcc.backend import Position
from coord.mvcc.index.key_index import unpack_state
from coord.mvcc.sessions.owners import Deletion
from coord.protocol.entries import HashRequest
from coord.types import EventType

_PUT = int(EventType.PUT)

Answer = tuple[int, bool, bytes]
"""`(revision, ok, payload)`, as it is recorded (S18) and sent.

`payload` is the encoded result, or the encoded `null, error` of coord.cddl's `reply`. So a reply is `head + id +
revision + payload`.
"""

Note = tuple[str, dict[str, Any]]
"""A log event, as `(name, fields)`."""

RawEvent = tuple[bytes, int, bytes, Position | None]
"""`(key, type, record, previous)`: the `EventType`, the encoded key-value, and the position of the key's last record,
if the key existed."""


@define
class PutRun:
    """Plain puts that were applied together, each with its own revision, from `first` on.

    Answers and events are made on demand. Most members never need them.
    """

    first: int
    keys: Sequence[bytes]
    values: Sequence[bytes]
    """The values to put. There can be more than were applied."""
    records: list[bytes]
    old_states: list[bytes | None]
    """What the index held for each key before."""

    def answers(self) -> list[Answer]:
        """Return the answer to each put."""
        return [(revision, True, NULL) for revision in range(self.first, self.first + len(self.records))]

    def events(self) -> list[tuple[int, list[RawEvent]]]:
        """Return each put's revision and event."""
        runs = zip(self.keys, self.records, map(_previous, self.old_states), strict=False)
        return [
            (revision, [(key, _PUT, record, previous)])
            for revision, (key, record, previous) in enumerate(runs, self.first)
        ]


class Changes(Sequence[RawEvent]):
    """The events of one write, which share a revision. They too are made on demand.

    One write can delete millions of keys. So it has one flat list, and no tuple for each key: that would take three
    times the memory, and the event loop would stall while they are freed (S39).
    """

    __slots__ = ("items", "revision")

    def __init__(self, revision: int, items: list[Any]) -> None:
        self.revision = revision
        self.items = items
        """Four items for each change: key, type, record, and what the index held for the key before.

        For a copied value, a function stands in for the record and reads it (`Writer.put_copy`). So take the events
        before compaction removes their revision.
        """

    def __len__(self) -> int:
        return len(self.items) >> 2

    @overload
    def __getitem__(self, sub: int) -> RawEvent: ...

    @overload
    def __getitem__(self, sub: slice) -> list[RawEvent]: ...

    def __getitem__(self, sub: int | slice) -> RawEvent | list[RawEvent]:
        subs = range(len(self))
        return list(map(self._event, subs[sub])) if isinstance(sub, slice) else self._event(subs[sub])

    def __iter__(self) -> Iterator[RawEvent]:
        return map(self._event, range(len(self.items) >> 2))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Sequence) and list(self) == list(other)

    __hash__ = None  # type: ignore[assignment]

    def _event(self, sub: int) -> RawEvent:
        key, kind, record, old = self.items[4 * sub : 4 * sub + 4]
        previous = _previous(old)
        if previous is not None and previous[0] == self.revision:
            # As in etcd, `prev_kv` is the pair before the revision, not before the change.
            previous = self._event(previous[1])[3]
        return key, kind, record if type(record) is bytes else record(), previous


def _previous(old: bytes | None) -> Position | None:
    if old is None:
        return None
    mod, sub, _, version, _ = unpack_state(old)
    return (mod, sub) if version else None


@define
class ApplyResult:
    """The result of one entry. `answers` has one item for each write, in order."""

    index: int
    kind: int
    is_awaited: bool = True
    """A client of this member waits for the answers."""
    origin: int = 0
    number: int = 0
    """How the origin recognizes the entry."""
    time_ms: int = 0
    """The Unix time of the member that took the writes."""
    outcomes: list[Answer | PutRun] = field(factory=list)
    """A result above `ANSWER_BYTES_KEPT` is here only on the member that answers. The others have `AnswerGone`."""
    changes: list[Changes | PutRun] = field(factory=list)
    leases_granted: list[tuple[int, int]] = field(factory=list)
    """`(lease, ttl_s)`."""
    leases_revoked: list[int] = field(factory=list)
    leases_kept: list[int] = field(factory=list)
    """Leases that expired, but stay while the CORRUPT alarm is on."""
    leases_checkpointed: list[tuple[int, int]] = field(factory=list)
    """`(lease, remaining_ms)`, or 0 for a checkpoint that was cleared."""
    compacted: int = 0
    """The new compacted revision, or 0. Physical compaction up to it may begin."""
    physical: list[int] = field(factory=list)
    """Positions in `answers` of compactions that are answered only after the records are gone."""
    alarms_changed: bool = False
    members_changed: bool = False
    auth_changed: bool = False
    """A user may have lost a permission, so open watches must be checked again."""
    is_denied: bool = False
    """A write was refused for lack of a permission."""
    importer: str = ""
    """The user whose import has made these changes."""
    hash_request: HashRequest | None = None
    """The leader asks all members to hash their state after this entry."""
    notes: list[Note] = field(factory=list)
    """Every member logs these."""
    notable: dict[int, list[Note]] | None = None
    """By the position of a write's answer. Only the member that knows its client logs these."""
    deletions: dict[int, list[Deletion]] = field(factory=dict)
    """The same for deletes that may concern other clients."""

    @property
    def answers(self) -> list[Answer]:
        """The answer to each write."""
        answers: list[Answer] = []
        for outcome in self.outcomes:
            if isinstance(outcome, PutRun):
                answers += outcome.answers()
            else:
                answers.append(outcome)
        return answers

    @property
    def events(self) -> list[tuple[int, Sequence[RawEvent]]]:
        """The events of each revision, as `(revision, events)`. Those of one revision can be too many for a turn."""
        events: list[tuple[int, Sequence[RawEvent]]] = []
        for change in self.changes:
            if isinstance(change, PutRun):
                events += change.events()
            else:
                events.append((change.revision, change))
        return events
