"""Encodes a large response chunk by chunk, from the store or from the node's encoded reply.

The store is read through a `ReadView`, which holds the request's ranges and the revision at which each is read. As
everywhere in the gateway, a message is the sequence of its field values. Here the values are produced lazily as they
are written, so neither the decoded key-value pairs nor the response need to be in memory as a whole.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import accumulate
from typing import Any, Final

from attrs import define, evolve, field, frozen

from coord.codec import head_at
from coord.etcd.encoding.base import Encoding
from coord.etcd.encoding.pairs import UnreadPairs, unread_pairs
from coord.etcd.encoding.schema import MESSAGES, Field
from coord.etcd.services.unary import key_value
from coord.limits import RANGE_SLICE_BYTES, RANGE_SLICE_KEYS
from coord.mvcc.index.key_index import KeyStates
from coord.mvcc.reads.ranges import Batch, is_in_key_order
from coord.mvcc.writes.txn import Plan
from coord.node.reads.views import ReadView
from coord.protocol.ops import Op
from coord.protocol.ranges import RangeRequest

Chunk = bytes | bytearray | UnreadPairs | None
"""A piece of an encoded response. None marks a point at which the consumer should let other tasks run."""
Values = Iterator[Any]

_ITEMS_AT_ONCE: Final = 500


@frozen
class _Nested:
    """A nested message whose field values are produced lazily, as they are encoded."""

    values: Iterable[Any]


@frozen
class _Repeated:
    """A repeated field that is produced lazily, as batches of items or as single nested messages.

    An empty batch marks a point at which other tasks may run.
    """

    batches: Iterable[list[Any] | Batch | UnreadPairs | _Nested]
    are_records: bool = False
    """True if the batches contain records in coord's storage format, rather than decoded field values."""


@frozen
class _Enter:
    """A marker that tells `ChunkedEncoder.chunks` to descend into the fields of a nested message."""

    fields: Iterator[Chunk | _Enter]


@define
class ChunkedEncoder:
    """Encodes one response in chunks. `chunks` can be run several times: first to measure, and then to send.

    In protobuf, a nested message is preceded by its size. The first run yields a placeholder `bytearray` there, and
    fills it in at the end of that message. Later runs know the sizes.
    """

    encoding: Encoding
    name: str
    header: Any
    values: Callable[[], Values]
    """Returns a fresh iterator over the values of the response's fields after the header."""
    size_bytes: int = 0
    """The number of bytes that the current run of `chunks` has produced so far."""
    _sizes: list[int] = field(factory=list)
    _begun: int = 0

    def chunks(self) -> Iterator[Chunk]:
        """Yield the encoded message."""
        self.size_bytes = self._begun = 0
        opening, closing = self.encoding.around_message(None, 0)
        yield self._counted(opening)
        # Use an explicit stack. With a `yield from` for each nested message, the most deeply nested transaction would
        # use up most of Python's recursion limit.
        stack = [self._fields(self.name, _with_header(self.header, self.values()))]
        while stack:
            for chunk in stack[-1]:
                if isinstance(chunk, _Enter):
                    stack.append(chunk.fields)
                    break
                yield chunk
            else:
                stack.pop()
        yield self._counted(closing)

    def _counted(self, data: bytes) -> bytes:
        self.size_bytes += len(data)
        return data

    def _fields(self, name: str, values: Iterable[Any]) -> Iterator[Chunk | _Enter]:
        encoding = self.encoding
        before = b""
        for place, value in enumerate(values):
            spec = MESSAGES[name][place]
            size_bytes = self.size_bytes
            if type(value) is _Repeated:
                yield from self._repeated(name, place, value, before)
            elif type(value) is _Nested:
                yield self._counted(before)
                yield from self._nested(spec, value)
            elif value and (data := encoding.field(name, place, value)):
                yield self._counted(before + data)
            if self.size_bytes > size_bytes:
                before = encoding.separator

    def _repeated(self, name: str, place: int, value: _Repeated, before: bytes) -> Iterator[Chunk | _Enter]:
        encoding = self.encoding
        spec = MESSAGES[name][place]
        opening, closing = encoding.around_items(spec)
        before = before + opening
        after = b""
        for batch in value.batches:
            if not batch:
                yield None
                continue
            yield self._counted(before)
            before = encoding.separator
            after = closing
            if isinstance(batch, _Nested):
                yield from self._nested(spec, batch)
            elif isinstance(batch, UnreadPairs):
                self.size_bytes += len(batch)
                yield batch
            elif value.are_records:
                yield self._counted(encoding.pairs(batch))
            else:
                yield self._counted(encoding.items(name, place, list(batch)))
        yield self._counted(after)

    def _nested(self, spec: Field, value: _Nested) -> Iterator[Chunk | _Enter]:
        number, self._begun = self._begun, self._begun + 1
        is_measured = number < len(self._sizes)
        if not is_measured:
            self._sizes.append(0)
        opening, closing = self.encoding.around_message(spec, self._sizes[number])
        chunk = bytearray(opening)
        yield chunk
        began = self.size_bytes
        yield _Enter(self._fields(spec.type, value.values))
        if not is_measured:
            self._sizes[number] = self.size_bytes - began
            chunk[:], _ = self.encoding.around_message(spec, self._sizes[number])
        self.size_bytes += len(chunk)
        yield self._counted(closing)


def _with_header(header: Any, values: Values) -> Values:
    yield header
    yield from values


def _operation(op: int, revision: int, values: Values) -> _Nested:
    """Return the `ResponseOp` for one operation of a transaction, with `values` in the `oneof` field for `op`."""
    return _Nested([*[None] * _RESPONSE_OPS.index(op), _Nested(_with_header([0, 0, revision, 0], values))])


_RESPONSE_OPS: Final = (Op.RANGE, Op.PUT, Op.DELETE_RANGE, Op.TXN)


# ---- from a view


def values_of_view(view: ReadView, *, is_measured: bool) -> Values:
    """Return the lazy field values of the `RangeResponse` or `TxnResponse` for a read view.

    `is_measured` means that the response is encoded once to learn its size before it is sent, as gRPC requires.
    """
    ranges = iter(view.ranges)

    def txn(plan: Plan) -> Values:
        succeeded, steps = plan
        yield succeeded
        yield _Repeated(operations(steps))

    def operations(steps: list[tuple[int, Any]]) -> Iterator[_Nested | list[Any]]:
        for op, inner in steps:
            if op == Op.TXN:
                # As in etcd, a nested transaction's header has no revision.
                yield _operation(op, 0, txn(inner))
                continue
            request, revision = next(ranges)
            yield _operation(op, view.revision, _range_of(view, request, revision, is_measured))
            if request.range_end:
                yield []  # allow a pause: the range may have scanned many keys and matched none

    return _range_of(view, *next(ranges), is_measured) if view.plan is None else txn(view.plan)


def _range_of(view: ReadView, request: RangeRequest, revision: int, is_measured: bool) -> Values:
    ending: list[Any] = []

    def batches(asked: RangeRequest) -> Iterator[Batch]:
        ending.extend((yield from view.slices(asked, revision)))

    def unread() -> Iterator[Batch | UnreadPairs]:
        for batch in _regrouped(batches(evolve(request, keys_only=True))):
            if isinstance(batch, KeyStates):
                yield from unread_pairs(batch, view.views.machine.backend)
            else:
                yield batch

    reads_late = is_measured and request.range_end and is_in_key_order(request) and not request.keys_only
    yield _Repeated(unread() if reads_late else _regrouped(batches(request)), are_records=True)
    yield from ending


def _regrouped(batches: Iterable[Batch]) -> Iterator[Batch]:
    """Regroup the keys into batches whose boundaries depend only on the keys themselves.

    All numbers of a field are encoded with the same width within a batch, so the boundaries affect the encoded size,
    which must be equal in both encoding passes. The store's own slice boundaries can shift with concurrent writes.
    """
    held = KeyStates([], b"")
    for batch in batches:
        if not isinstance(batch, KeyStates):
            yield batch
            continue
        held = held + batch if held else batch
        while (is_large := sum(held.key_sizes) > RANGE_SLICE_BYTES) or len(held) >= RANGE_SLICE_KEYS:
            count = RANGE_SLICE_KEYS
            if is_large:
                count = min(count, bisect_left(list(accumulate(held.key_sizes)), RANGE_SLICE_BYTES + 1) + 1)
            yield held[:count]
            held = held[count:]
    if held:
        yield held


# ---- from a reply


@define
class _ReplyReader:
    """Decodes one of coord's CBOR replies incrementally.

    The methods that are named after a result type in `coord.cddl` yield the field values of the matching etcd response.
    """

    data: bytes
    place: int = 0

    def length(self) -> int:
        """Consume the head of a CBOR array, and return its number of items."""
        length, self.place = head_at(self.data, self.place)
        return length

    def item(self) -> Any:
        """Decode the next CBOR item. Only integers, bytes, arrays, booleans and null occur in these results."""
        major = self.data[self.place] >> 5
        number, self.place = head_at(self.data, self.place)
        if major == 0:
            return number
        if major == 2:
            self.place += number
            return self.data[self.place - number : self.place]
        if major == 4:
            return [self.item() for _ in range(number)]
        return -1 - number if major == 1 else _SIMPLE[number]

    def items(self, convert: Callable[[Any], Any]) -> Iterator[list[Any]]:
        """Yield the converted items of a CBOR array in batches, with an empty batch in between to allow a pause."""
        left = self.length()
        while left:
            batch: list[Any] = []
            end = self.place + RANGE_SLICE_BYTES
            while len(batch) < min(left, _ITEMS_AT_ONCE) and self.place < end:
                batch.append(convert(self.item()))
            left -= len(batch)
            yield batch
            if left:
                yield []

    def range(self) -> Values:
        """Yield the fields of a `RangeResponse` after its header, from a `range-result`."""
        self.length()
        yield _Repeated(self.items(key_value))
        yield from (self.item(), self.item())

    def put(self) -> Values:
        """Yield the `prev_kv` field of a `PutResponse`, from a `put-result`."""
        previous = self.item()
        yield previous and key_value(previous)

    def delete(self) -> Values:
        """Yield the fields of a `DeleteRangeResponse` after its header, from a `delete-result`."""
        self.length()
        yield self.item()
        yield _Repeated(self.items(key_value))

    def txn(self) -> Values:
        """Yield the fields of a `TxnResponse` after its header, from a `txn-result`."""
        self.length()
        yield self.item()
        yield _Repeated(self._operation() for _ in range(self.length()))

    def _operation(self) -> _Nested:
        self.length()
        op = self.item()
        revision = self.item()
        return _operation(op, revision, (self.range, self.put, self.delete, self.txn)[_RESPONSE_OPS.index(op)]())

    def time_to_live(self) -> Values:
        """Yield the fields of a `LeaseTimeToLiveResponse` after its header, from a `lease-time-to-live` result."""
        self.length()
        yield from (self.item(), self.item(), self.item())
        yield _Repeated(self.items(bytes))

    def leases(self) -> Values:
        """Yield the `leases` field of a `LeaseLeasesResponse`, from a `lease-leases` result."""
        yield _Repeated(self.items(lambda lease: [lease]))


_SIMPLE: Final = {20: False, 21: True, 22: None}
RESULTS: Final[Mapping[str, Callable[[_ReplyReader], Values]]] = {
    "TxnResponse": _ReplyReader.txn,
    "DeleteRangeResponse": _ReplyReader.delete,
    "LeaseTimeToLiveResponse": _ReplyReader.time_to_live,
    "LeaseLeasesResponse": _ReplyReader.leases,
}
"""For each etcd response type that can be large, the method that decodes its fields from the node's encoded reply.
`RangeResponse` is not listed, because a large range is read directly from the store, through a `ReadView`."""


def values_of_reply(name: str, reply: bytes) -> tuple[int, Callable[[], Values]]:
    """Return the revision of a successful encoded reply, and a function that yields the response's fields."""
    head = _ReplyReader(reply)
    head.length()
    _ = head.item()
    revision = head.item()
    return revision, lambda: RESULTS[name](_ReplyReader(reply, head.place))
