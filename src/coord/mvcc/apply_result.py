"""The result of applying a log entry: answers for clients, watch events, and changes that the node must react to."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, overload

from attrs import define, field

from coord.codec import NULL
from coord.mvcc.backend import Position
from coord.mvcc.index.key_index import unpack_state
from coord.mvcc.leases.owners import Deletion
from coord.protocol.entries import HashRequest
from coord.types import EventType

_PUT = int(EventType.PUT)

Answer = tuple[int, bool, bytes]
"""The answer to a write, as `(revision, ok, payload)`. It is sent to the client, and recorded for retries (S18).

`payload` is the encoded result, or the encoded `null, error` of coord.cddl's `reply`. So a reply can be built by
concatenating `head + id + revision + payload`."""

Note = tuple[str, dict[str, Any]]
"""A log event, as `(name, fields)`."""

RawEvent = tuple[bytes, int, bytes, Position | None]
"""A watch event, as `(key, type, record, previous)`: the key, the `EventType`, the encoded key-value, and the position
of the key's previous record, or None if the key did not exist."""


@define
class PutRun:
    """A batch of plain puts that were applied together. Each has its own revision, counting up from `first`.

    Answers and events are built on demand, because most members never need them.
    """

    first: int
    keys: Sequence[bytes]
    values: Sequence[bytes]
    """The values to put. If a put failed, this is longer than `records`, which has only the applied puts."""
    records: list[bytes]
    old_states: list[bytes | None]
    """For each put, the key's packed state in the index before the put, or None if the index did not have the key."""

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
    """The watch events of one write, which share a revision. They are built on demand.

    One write can delete millions of keys. So the changes are kept in one flat list, and not as a tuple per key. Tuples
    would take three times the memory, and the event loop would stall while they are freed (S39).
    """

    __slots__ = ("items", "revision")

    def __init__(self, revision: int, items: list[Any]) -> None:
        self.revision = revision
        self.items = items
        """A flat list with four items per change: the key, the event type, the record, and the key's previous packed
        state in the index.

        For a put with `ignore_value`, the record may be a function that reads it from the store (`Writer.put_copy`). So
        the events must be read before compaction removes their revision."""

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
            # The key changed more than once in this revision. As in etcd, `prev_kv` is its value before the whole
            # revision, so follow the chain back.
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
    """True if a client connected to this member is waiting for the answers."""
    origin: int = 0
    number: int = 0
    """The number that the proposing member (`origin`) gave this entry, by which it finds the waiting requests."""
    time_ms: int = 0
    """The Unix time in the entry, from the clock of the member that received the writes."""
    outcomes: list[Answer | PutRun] = field(factory=list)
    """The outcome of each write, or of each batch of puts. A result larger than `ANSWER_BYTES_KEPT` is kept only on the
    member that replies to the client. Other members have an `AnswerGone` error in its place."""
    changes: list[Changes | PutRun] = field(factory=list)
    leases_granted: list[tuple[int, int]] = field(factory=list)
    """`(lease id, TTL in seconds)` of each lease that the entry granted."""
    leases_revoked: list[int] = field(factory=list)
    leases_kept: list[int] = field(factory=list)
    """Leases that expired but were not revoked, because the CORRUPT alarm is on."""
    leases_checkpointed: list[tuple[int, int]] = field(factory=list)
    """`(lease id, remaining_ms)` of each lease checkpoint in the entry. A `remaining_ms` of 0 means that the checkpoint
    was cleared."""
    compacted: int = 0
    """The new compacted revision, or 0. Physical compaction up to it may begin."""
    physical: list[int] = field(factory=list)
    """The positions in `answers` of compaction requests with the `physical` flag. Their replies are held back until the
    compacted records have been removed."""
    alarms_changed: bool = False
    members_changed: bool = False
    auth_changed: bool = False
    """True if the entry changed users or roles. A user may have lost a permission, so open watches must be checked
    again."""
    is_denied: bool = False
    """True if a write in this entry was refused with "permission denied"."""
    importer: str = ""
    """If the entry applied a part of an import, the user who started that import."""
    hash_request: HashRequest | None = None
    """Set if the entry is the leader's request that all members hash their state at this point, to check for
    corruption."""
    notes: list[Note] = field(factory=list)
    """Log events from applying the entry, which every member logs."""
    notable: dict[int, list[Note]] | None = None
    """Log events about individual writes, keyed by the write's position in `answers`. Only the member that received the
    write logs them, because only it knows the client."""
    deletions: dict[int, list[Deletion]] = field(factory=dict)
    """Descriptions of deletes that may affect other clients, keyed by the write's position in `answers`. Only the
    member that received the write logs them."""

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
        """The watch events, as `(revision, events)` for each revision.

        One revision can have too many events to handle without yielding to the event loop.
        """
        events: list[tuple[int, Sequence[RawEvent]]] = []
        for change in self.changes:
            if isinstance(change, PutRun):
                events += change.events()
            else:
                events.append((change.revision, change))
        return events
