"""The vocabulary of scenarios: requests, replies, and symbols whose values depend on the run.

A scenario runs against servers that already hold other data, so it never names an absolute key, revision or lease. A
`str` key is below the scenario's own prefix, `At(2)` is the second revision after its start, and `Lease(1)` is its
first lease. `bind` replaces these symbols with the run's values. Drivers receive and return plain values only.
"""

from __future__ import annotations

from typing import Any

import attrs
from attrs import field, frozen

from coord.errors import Code
from coord.types import prefix_end


@frozen
class Name:
    """A key below the scenario's prefix."""

    text: str


@frozen
class PrefixEnd:
    """The end of the range of all keys that start with `text`, below the scenario's prefix."""

    text: str


@frozen
class At:
    """A revision, relative to the one at which the scenario starts."""

    offset: int


@frozen
class Lease:
    """The ID of one of the scenario's own leases."""

    number: int


class _Anything:
    """Equal to every value, where the scenario does not care."""

    def __eq__(self, other: object) -> bool:
        return True

    def __hash__(self) -> int:
        return 0

    def __repr__(self) -> str:
        return "ANY"


ANY: Any = _Anything()


@frozen(eq=False)
class Between:
    """Equal to every number from `low` to `high`, for values that depend on a clock."""

    low: int
    high: int

    def __eq__(self, other: object) -> bool:
        return isinstance(other, int) and self.low <= other <= self.high

    def __hash__(self) -> int:
        return 0


@frozen
class Scope:
    """The values of a scenario's symbols in one run."""

    prefix: bytes
    start: int
    lease_base: int

    def bind(self, item: Any) -> Any:
        """Return `item` with its symbols replaced, also inside lists, tuples and requests."""
        match item:
            case Name(text):
                return self.prefix + text.encode()
            case PrefixEnd(text):
                return prefix_end(self.prefix + text.encode())
            case At(offset):
                return self.start + offset
            case Lease(number):
                return self.lease_base + number
            case list() | tuple():
                return tuple(self.bind(part) for part in item)
        if attrs.has(type(item)) and not isinstance(item, Between):
            bound = {one.name: self.bind(getattr(item, one.name)) for one in attrs.fields(type(item))}
            return type(item)(**bound)
        return item


@frozen
class Step:
    """A request and its expected reply. None accepts any reply except an error."""

    request: Request
    expected: Any = None


@frozen
class Either:
    """A reply that differs between coord and etcd. The scenario gives the reason."""

    coord: Any
    etcd: Any


class Request:
    """Base class of requests. `request >> reply` makes a step."""

    __slots__ = ()

    def __rshift__(self, expected: Any) -> Step:
        return Step(self, expected)


@frozen
class Put(Request):
    """etcd's PutRequest."""

    key: Any
    value: bytes = b""
    lease: Any = 0
    prev_kv: bool = False
    ignore_value: bool = False
    ignore_lease: bool = False


@frozen
class Range(Request):
    """etcd's RangeRequest. Sort order and target are etcd's names, or numbers to send invalid ones."""

    key: Any
    end: Any = b""
    limit: int = 0
    revision: Any = 0
    order: str | int = "NONE"
    target: str | int = "KEY"
    serializable: bool = False
    keys_only: bool = False
    count_only: bool = False
    min_mod: Any = 0
    max_mod: Any = 0
    min_create: Any = 0
    max_create: Any = 0


@frozen
class DeleteRange(Request):
    """etcd's DeleteRangeRequest."""

    key: Any
    end: Any = b""
    prev_kv: bool = False


@frozen
class Compare:
    """etcd's Compare. With an operand of None, the union is not set."""

    target: str
    result: str | int
    key: Any
    operand: Any = None
    end: Any = b""


@frozen
class Txn(Request):
    """etcd's TxnRequest. Its operations are `Put`, `Range`, `DeleteRange` and `Txn`."""

    compares: tuple[Compare, ...] = ()
    success: tuple[Any, ...] = ()
    failure: tuple[Any, ...] = ()


@frozen
class Compact(Request):
    """etcd's CompactionRequest."""

    revision: Any
    physical: bool = False


@frozen
class Grant(Request):
    """etcd's LeaseGrantRequest."""

    ttl: int
    id: Any = 0


@frozen
class Revoke(Request):
    """etcd's LeaseRevokeRequest."""

    id: Any


@frozen
class TimeToLive(Request):
    """etcd's LeaseTimeToLiveRequest."""

    id: Any
    keys: bool = False


@frozen
class KeepAlive(Request):
    """One etcd LeaseKeepAliveRequest and its answer."""

    id: Any


@frozen
class Leases(Request):
    """etcd's LeaseLeasesRequest."""


@frozen
class Alarm(Request):
    """etcd's AlarmRequest. `action` is GET, ACTIVATE or DEACTIVATE. `kind` is NONE, NOSPACE or CORRUPT."""

    action: str
    kind: str = "NONE"
    member: int = 0


@frozen
class Watch(Request):
    """etcd's WatchCreateRequest on the stream with this name. The first request opens the stream."""

    stream: str
    key: Any
    end: Any = b""
    start: Any = 0
    id: int = 0
    no_put: bool = False
    no_delete: bool = False
    prev_kv: bool = False
    progress_notify: bool = False
    fragment: bool = False


@frozen
class NextEvents(Request):
    """Wait until a watch has delivered `count` more events."""

    stream: str
    watch: int
    count: int


@frozen
class NextCancel(Request):
    """Wait until the server cancels a watch."""

    stream: str
    watch: int


@frozen
class CancelWatch(Request):
    """etcd's WatchCancelRequest."""

    stream: str
    watch: int


@frozen
class Progress(Request):
    """etcd's WatchProgressRequest."""

    stream: str


@frozen
class KeyValue:
    """A key-value pair in a reply or an event."""

    key: Any
    value: bytes
    created: Any
    modified: Any
    version: int
    lease: Any = 0


@frozen
class Refused:
    """An error reply."""

    code: Code = field(converter=Code)
    text: str


@frozen
class PutDone:
    """etcd's PutResponse. In this and the following replies, `at` is the header's revision."""

    previous: KeyValue | None = None
    at: Any = ANY


@frozen
class Found:
    """etcd's RangeResponse."""

    pairs: tuple[KeyValue, ...]
    more: bool
    count: int
    at: Any = ANY


@frozen
class Deleted:
    """etcd's DeleteRangeResponse."""

    count: int
    previous: tuple[KeyValue, ...] = ()
    at: Any = ANY


@frozen
class TxnDone:
    """etcd's TxnResponse. Headers of nested responses are empty in etcd, so their `at` is 0."""

    succeeded: bool
    replies: tuple[Any, ...] = ()
    at: Any = ANY


@frozen
class Done:
    """A reply that only has a header, for a compaction or the revocation of a lease."""

    at: Any = ANY


@frozen
class Granted:
    """etcd's LeaseGrantResponse."""

    id: Any
    ttl: Any
    at: Any = ANY


@frozen
class Remaining:
    """etcd's LeaseTimeToLiveResponse."""

    id: Any
    ttl: Any
    granted: int = 0
    keys: tuple[Any, ...] = ()


@frozen
class Alive:
    """etcd's LeaseKeepAliveResponse."""

    id: Any
    ttl: Any


@frozen
class LeaseIds:
    """etcd's LeaseLeasesResponse, without the leases of other scenarios."""

    ids: tuple[Any, ...]


@frozen
class Alarms:
    """etcd's AlarmResponse, as `(member, kind)` for each alarm."""

    alarms: tuple[tuple[int, str], ...]


@frozen
class Created:
    """The watch was created."""

    watch: Any


@frozen
class WatchRefused:
    """The watch was rejected."""

    reason: str


@frozen
class Happened:
    """An event of a watch. `kind` is PUT or DELETE."""

    kind: str
    pair: KeyValue
    previous: KeyValue | None = None


@frozen
class Events:
    """The events of a watch. `fragmented`: a revision came in several messages, and all but the last were marked."""

    events: tuple[Happened, ...]
    fragmented: bool = False


@frozen
class Canceled:
    """The server cancelled the watch. `compacted` is the compacted revision, if that is the reason."""

    compacted: Any = 0


@frozen
class NoSuchWatch:
    """The reply when a watch to cancel does not exist."""


@frozen
class Nothing:
    """No answer at all."""


@frozen
class Progressed:
    """The reply to a progress request: all events up to revision `at` were delivered."""

    at: Any


@frozen
class Row:
    """A scenario: a rule, and the steps that show it.

    `section` is the number and title of the rule's section in the notes on etcd's semantics. `differs` describes etcd's
    behaviour where coord differs on purpose. Such a row has a step that expects `Either`. A `fresh` row needs a new
    server. An `edge` row is decided before the request reaches the state machine.
    """

    name: str
    section: str
    rule: str
    steps: tuple[Step, ...]
    differs: str = ""
    fresh: bool = False
    edge: bool = False

    @property
    def watches(self) -> bool:
        """Return whether the scenario needs a connection that can receive events."""
        return any(isinstance(step.request, Watch | Progress) for step in self.steps)
