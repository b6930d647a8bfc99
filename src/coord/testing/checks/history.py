"""What clients saw of a cluster: each call with its times and outcome, and each watch with all that it received.

A history knows nothing of nodes. It is recorded in a simulation or from real processes, and the checkers verify it. All
times are from one clock. `order` counts calls and returns, and shows which came first if the times are equal.
"""

from __future__ import annotations

from enum import Enum
from typing import Any

from attrs import define, field

from coord.errors import ApiError, OutcomeUnknown


class Kind(Enum):
    """The kind of an operation, which says what `Operation.request` holds."""

    WRITE = "write"
    """`[number, op, guard, arguments]`."""
    READ = "read"
    """The arguments of a linearizable range."""
    LOCAL_READ = "local read"
    """The arguments of a serializable range."""
    RENEWAL = "renewal"
    """A list of lease ids."""


class Outcome(Enum):
    """What the client knows of an operation."""

    UNKNOWN = "unknown"
    """There was no clear answer. It may have happened, or may still."""
    DONE = "done"
    REFUSED = "refused"
    """An error said that nothing was done."""


@define(eq=False)
class Operation:
    """A call of a client, from its first attempt to its answer."""

    client: str
    kind: Kind
    request: list[Any]
    session: int
    """The id of the registered client that sent a write, else 0."""
    called_at: float
    called_order: int
    outcome: Outcome = Outcome.UNKNOWN
    revision: int = 0
    result: Any = None
    error: tuple[str, str] = ("", "")
    """Code and text."""
    returned_at: float = float("inf")
    returned_order: float = float("inf")

    @property
    def is_done(self) -> bool:
        """True if it certainly happened."""
        return self.outcome is Outcome.DONE

    def precedes(self, other: Operation) -> bool:
        """Return whether this one was answered before the other was called."""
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
    """A message that everything up to `revision` was sent."""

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
    """The start revision in the node's answer; 0 without an answer."""
    created_order: float = float("inf")
    created_at: float = float("inf")
    received: list[WatchEvents | WatchProgress | WatchEnd] = field(factory=list)

    @property
    def has_ended(self) -> bool:
        """True if the node ended it."""
        return any(isinstance(item, WatchEnd) for item in self.received)

    @property
    def next_revision(self) -> int:
        """The revision at which a client resumes: after the last whole one (S30)."""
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
        """Note a call, before it is sent."""
        operation = Operation(client, kind, request, session, now, self.tick())
        self.operations.append(operation)
        return operation

    def done(self, operation: Operation, revision: int, result: Any, now: float) -> None:
        """Note an answer."""
        operation.outcome = Outcome.DONE
        operation.revision = revision
        operation.result = result
        operation.returned_at = now
        operation.returned_order = self.tick()

    def failed(self, operation: Operation, error: ApiError, now: float) -> None:
        """Note an error. If it leaves the outcome open, the operation stays open too."""
        operation.error = (str(error.code), error.text)
        if not isinstance(error, OutcomeUnknown):
            operation.outcome = Outcome.REFUSED
            operation.returned_at = now
            operation.returned_order = self.tick()

    def watch(self, record: WatchRecord) -> WatchRecord:
        """Note a watch, before it is requested."""
        self.watches.append(record)
        return record

    def tick(self) -> int:
        """Return the next place in the order of calls and returns."""
        self._order += 1
        return self._order

    def count(self, kind: Kind, outcome: Outcome) -> int:
        """Return the number of operations of this kind with this outcome."""
        return sum(1 for operation in self.operations if operation.kind is kind and operation.outcome is outcome)
