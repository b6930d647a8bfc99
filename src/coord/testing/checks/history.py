"""What clients saw of a cluster: each call with its times and outcome, and each watch with all that it received.

A history holds no internal state of nodes. It is recorded in a simulation or from real processes, and the checkers
verify it. All times come from one clock. The `*_order` fields number all calls and returns consecutively, which shows
what came first when the times are equal.
"""

from __future__ import annotations

from enum import Enum
from typing import Any

from attrs import define, field

from coord.errors import ApiError, OutcomeUnknown


class Kind(Enum):
    """The kind of an operation, which says what `Operation.request` holds."""

    WRITE = "write"
    """A write. Its `request` is `[sequence number, op code, fence, arguments]`."""
    READ = "read"
    """A linearizable read. Its `request` holds the arguments of the range."""
    LOCAL_READ = "local read"
    """A serializable read. Its `request` holds the arguments of the range."""
    RENEWAL = "renewal"
    """A lease keep-alive. Its `request` is a list of lease ids."""


class Outcome(Enum):
    """What the client knows of an operation."""

    UNKNOWN = "unknown"
    """The client got no definite answer. The operation may have taken effect, or may still take effect later."""
    DONE = "done"
    REFUSED = "refused"
    """The client got an error which guarantees that the operation had no effect."""


@define(eq=False)
class Operation:
    """A call of a client, from its first attempt to its answer."""

    client: str
    kind: Kind
    request: list[Any]
    session: int
    """For a write, the id under which its client registered with the cluster for deduplication. Otherwise 0."""
    called_at: float
    called_order: int
    outcome: Outcome = Outcome.UNKNOWN
    revision: int = 0
    result: Any = None
    error: tuple[str, str] = ("", "")
    """The gRPC code and the message of the error, or empty strings if there was no error."""
    returned_at: float = float("inf")
    returned_order: float = float("inf")

    @property
    def is_done(self) -> bool:
        """True if the client got a successful response, so that the operation certainly took effect."""
        return self.outcome is Outcome.DONE

    def precedes(self, other: Operation) -> bool:
        """Return whether this operation returned before `other` was called."""
        return self.returned_order < other.called_order

    def __str__(self) -> str:
        ended = "…" if self.returned_at == float("inf") else f"{self.returned_at:.3f}"
        what = self.error if self.outcome is Outcome.REFUSED else self.result
        shown = f"{self.outcome.value} revision {self.revision} {what!r:.120}"
        return f"{self.client} {self.kind.value} {self.request!r:.160} [{self.called_at:.3f}, {ended}] {shown}"


@define
class WatchEvents:
    """The events of one revision, or a part of them."""

    revision: int
    events: list[Any]
    """`[type, key-value, previous]`, as in coord.cddl."""
    is_fragment: bool = False
    """More events of this revision follow."""


@define
class WatchProgress:
    """A progress notification, which says that all events up to `revision` were sent."""

    revision: int


@define
class WatchEnd:
    """The node ended the watch. `compact_revision` is above 0 if the wanted revisions are compacted."""

    compact_revision: int
    reason: str


@define(eq=False)
class WatchRecord:
    """A watch on one connection. If its client resumes it elsewhere, that is another record."""

    client: str
    key: bytes
    range_end: bytes
    requested_start: int
    """The requested start revision; 0 means from now on."""
    called_order: int
    no_put: bool = False
    no_delete: bool = False
    prev_kv: bool = False
    start: int = 0
    """The start revision that the node confirmed when it created the watch, or 0 if no confirmation arrived."""
    created_order: float = float("inf")
    created_at: float = float("inf")
    received: list[WatchEvents | WatchProgress | WatchEnd] = field(factory=list)

    @property
    def has_ended(self) -> bool:
        """True if the node has cancelled this watch."""
        return any(isinstance(item, WatchEnd) for item in self.received)

    @property
    def next_revision(self) -> int:
        """The revision from which a client would resume this watch: the one after the last fully received one (S30)."""
        following = self.start or self.requested_start
        for item in self.received:
            if (isinstance(item, WatchEvents) and not item.is_fragment) or isinstance(item, WatchProgress):
                following = max(following, item.revision + 1)
        return following


@define
class History:
    """Everything that clients saw, in the order of their calls."""

    operations: list[Operation] = field(factory=list)
    watches: list[WatchRecord] = field(factory=list)
    _order: int = 0

    def call(self, client: str, kind: Kind, request: list[Any], now: float, session: int = 0) -> Operation:
        """Record a new operation, just before its request is sent."""
        operation = Operation(client, kind, request, session, now, self.tick())
        self.operations.append(operation)
        return operation

    def done(self, operation: Operation, revision: int, result: Any, now: float) -> None:
        """Record that an operation succeeded, with its revision and result."""
        operation.outcome = Outcome.DONE
        operation.revision = revision
        operation.result = result
        operation.returned_at = now
        operation.returned_order = self.tick()

    def failed(self, operation: Operation, error: ApiError, now: float) -> None:
        """Record an operation's error. After `OutcomeUnknown` it stays pending, because it may still take effect."""
        operation.error = (str(error.code), error.text)
        if not isinstance(error, OutcomeUnknown):
            operation.outcome = Outcome.REFUSED
            operation.returned_at = now
            operation.returned_order = self.tick()

    def watch(self, record: WatchRecord) -> WatchRecord:
        """Record a new watch, just before it is requested from the node."""
        self.watches.append(record)
        return record

    def tick(self) -> int:
        """Advance the logical clock that orders all calls and returns, and return its new value."""
        self._order += 1
        return self._order

    def count(self, kind: Kind, outcome: Outcome) -> int:
        """Return the number of operations of this kind with this outcome."""
        return sum(1 for operation in self.operations if operation.kind is kind and operation.outcome is outcome)
