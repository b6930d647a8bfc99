"""Runs transactions: the compares, and then one branch, with errors checked in the same order as in etcd.

First, all compares, nested ones included, are evaluated on the state before the transaction. Then the puts and the
ranges that will run are checked on the same state. Then the operations run in order, and each sees the earlier ones. If
something fails, the caller rolls back the writer's uncommitted changes.

S39: all of this runs in slices. A request of 2 kB can ask for gigabytes, so a result is kept only if it fits its
buffer. What a write changes never depends on that buffer, whose capacity differs between members.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from coord import errors
from coord.codec import NULL, array_head, uint
from coord.limits import ANSWER_BYTES_MAX, RANGE_SLICE_KEYS, REPLY_BYTES_MAX
from coord.mvcc.reads.ranges import RangeReader
from coord.mvcc.records import Fields, decode_record, encode_record
from coord.mvcc.slicing import WRITE_WORK, SliceBudget, Steps
from coord.mvcc.writes.writer import Writer
from coord.protocol.counters import COUNTER_BYTES_MAX, counter_of, fits
from coord.protocol.intervals import interval
from coord.protocol.ops import Op
from coord.protocol.ranges import RangeRequest
from coord.types import CompareResult, CompareTarget

COMPARE_SLICE_KEYS: Final = 2_000
_RANGE_WORK: Final = 16
"""The fixed cost, in work units, of starting a read or a compare over a range of keys."""
_ABSENT: Final = (b"", 0, 0, 0, 0, b"")
_FIELD_OF: Final = {
    int(CompareTarget.VERSION): 3,
    int(CompareTarget.CREATE): 1,
    int(CompareTarget.MOD): 2,
    int(CompareTarget.VALUE): 5,
    int(CompareTarget.LEASE): 4,
}
_RELATION: Final[dict[int, Callable[[Any, Any], bool]]] = {
    int(CompareResult.EQUAL): lambda left, right: bool(left == right),
    int(CompareResult.GREATER): lambda left, right: bool(left > right),
    int(CompareResult.LESS): lambda left, right: bool(left < right),
    int(CompareResult.NOT_EQUAL): lambda left, right: bool(left != right),
}
_VALUE: Final = int(CompareTarget.VALUE)
_PUT: Final = int(Op.PUT)
_DELETE: Final = int(Op.DELETE_RANGE)
_TXN: Final = int(Op.TXN)
_RANGE: Final = int(Op.RANGE)
_NOT_A_COUNTER: Final = "coord: cannot add to this key, because its value is not a signed 64-bit number in decimal"


def _always_true(_left: Any, _right: Any) -> bool:
    return True


Plan = tuple[bool, list[tuple[int, Any]]]
"""A transaction after its compares: whether they succeeded, and the `(op, arguments)` of the branch that runs. A nested
transaction is `(Op.TXN, Plan)`."""


class TooLarge(NamedTuple):
    """Stands for a result that did not fit. `succeeded` is False if the compares of a transaction failed."""

    succeeded: bool


class ResultBuffer:
    """The parts of an encoded result. They are joined once at the end, so that nesting costs no copies."""

    __slots__ = ("free_bytes", "parts")

    def __init__(self, capacity_bytes: int) -> None:
        self.free_bytes = capacity_bytes
        """The remaining capacity. Once it is negative, the result is discarded, and callers can skip reading data for
        it."""
        self.parts: list[bytes] = []

    def add(self, part: bytes) -> None:
        """Append encoded bytes to the result. If they exceed the remaining capacity, the whole result is discarded."""
        self.free_bytes -= len(part)
        if self.free_bytes >= 0:
            self.parts.append(part)
        else:
            self.parts.clear()

    def insert(self, place: int, head: bytes) -> None:
        """Insert `head` at position `place`. This is for headers that are known only after their content."""
        self.add(head)
        if self.free_bytes >= 0:
            self.parts.insert(place, self.parts.pop())

    def give_up(self) -> None:
        """Discard the result that was collected so far, and any later parts, as if it had exceeded the capacity."""
        self.free_bytes = -1

    def joined(self, *, succeeded: bool = True) -> bytes | TooLarge:
        """Return the encoded result, or `TooLarge` if it did not fit into the buffer."""
        return b"".join(self.parts) if self.free_bytes >= 0 else TooLarge(succeeded)


def only_ranges(arguments: list[Any]) -> bool:
    """Return True if a transaction, including nested ones, only reads. It then needs no log entry."""
    return all(op == _RANGE or (op == _TXN and only_ranges(inner)) for branch in arguments[1:] for op, inner in branch)


def all_serializable(arguments: list[Any]) -> bool:
    """Return True if all operations of a transaction are serializable ranges, and there is at least one.

    Such a transaction may be served from local state. etcd also treats a transaction with only compares as
    serializable, so it can answer from stale state. coord does not.
    """
    operations = [operation for branch in arguments[1:] for operation in branch]
    return bool(operations) and all(op == _RANGE and RangeRequest(*inner).serializable for op, inner in operations)


class Transaction:
    """One execution of a transaction that has passed `check_txn`, on the state at `revision`.

    A writing transaction adds to the writer's uncommitted changes, and nothing else changes the state between its
    steps. A read-only transaction lets entries be applied between its steps, but keeps reading at its own revision.
    """

    __slots__ = (
        "_budget",
        "_compacted",
        "_counts",
        "_is_read_only",
        "_is_result_wanted",
        "_ranges",
        "_result",
        "_revision",
        "_writer",
    )

    def __init__(
        self,
        writer: Writer,
        ranges: RangeReader,
        compacted: Callable[[], int],
        revision: int,
        counts: list[int] | None = None,
    ) -> None:
        self._writer = writer
        self._counts = counts
        """Counters for metrics, indexed by op. Each put and delete that the transaction runs increments one."""
        self._ranges = ranges
        self._compacted = compacted
        self._revision = revision
        self._budget = writer.budget
        self._is_read_only = False
        self._is_result_wanted = True
        self._result: ResultBuffer

    def read(self, arguments: list[Any]) -> Steps[bytes]:
        """Run a transaction of ranges, and return its encoded result. Raises `ApiError`."""
        result = yield from self._pinned(self.apply(arguments, ANSWER_BYTES_MAX))
        if isinstance(result, TooLarge):
            raise errors.answer_too_large()
        return result

    def branch(self, arguments: list[Any]) -> Steps[tuple[Plan, list[RangeRequest]]]:
        """Evaluate the compares of a read-only transaction. Return the chosen branches, and their range requests."""
        ranges: list[list[Any]] = []
        plan = yield from self._pinned(self._plan(arguments, [], ranges))
        requests = []
        for request in ranges:
            self._check_revision(request)
            requests.append(RangeRequest(*request))
            if self._budget.should_yield(1):
                yield
        return plan, requests

    def _pinned[T](self, steps: Steps[T]) -> Steps[T]:
        """Run the steps of a read-only transaction, and raise `compacted` if its revision is compacted meanwhile."""
        self._budget = SliceBudget()
        self._is_read_only = True
        while self._revision >= self._compacted():
            try:
                next(steps)
            except StopIteration as stop:
                result: T = stop.value
                return result
            yield
        raise errors.compacted(self._compacted())  # S7: fail the whole read, and never return a partial result.

    def apply(
        self, arguments: list[Any], capacity_bytes: int, *, is_result_wanted: bool = True
    ) -> Steps[bytes | TooLarge]:
        """Run the transaction, and return its encoded result if that fits into `capacity_bytes`.

        If `is_result_wanted` is False, the result is discarded wherever that saves a read. Raises `ApiError` if the
        state forbids the transaction. The caller must then roll back the writer's changes.
        """
        self._is_result_wanted = is_result_wanted
        puts: list[list[Any]] = []
        ranges: list[list[Any]] = []
        plan = yield from self._plan(arguments, puts, ranges)
        for one in puts:
            self._check_put(one)
        for request in ranges:
            self._check_revision(request)
        self._result = ResultBuffer(capacity_bytes)
        yield from self._run(plan)
        return self._result.joined(succeeded=plan[0])

    def _plan(self, arguments: list[Any], puts: list[list[Any]], ranges: list[list[Any]]) -> Steps[Plan]:
        """Evaluate a transaction's compares, nested ones included, and return the operations of the chosen branches.

        The puts and range reads among them that must be validated before anything runs are appended to `puts` and
        `ranges`.
        """
        compares, success, failure = arguments
        succeeded = True
        for compare in compares:
            if len(compare) > 4 and compare[4]:
                succeeded = yield from self._compare_interval(compare)
            else:
                succeeded = _compare(compare, self._fields(compare[2], compare[0]))
            if self._budget.should_yield(1):
                yield
            if not succeeded:
                break
        steps: list[tuple[int, Any]] = []
        for op, inner in success if succeeded else failure:
            if op == _PUT:
                if len(inner) > 2:
                    puts.append(inner)
            elif op == _RANGE:
                ranges.append(inner)
            steps.append((op, (yield from self._plan(inner, puts, ranges)) if op == _TXN else inner))
        return succeeded, steps

    def _compare_interval(self, compare: list[Any]) -> Steps[bool]:
        """Return True if a compare holds for all keys in its range. An empty range is treated as one absent key."""
        budget = self._budget
        found = False
        budget.work += _RANGE_WORK
        target, _, first, _, range_end = compare[:5]
        start, end = interval(first, range_end)
        # S39: take a single key first. It decides `create_revision == 0`, which therefore has no limit on its range.
        count = 1
        while keys := self._writer.index.slice(start, end, count, self._revision):
            count = COMPARE_SLICE_KEYS
            for key in keys:
                fields = self._fields(key, target)
                if fields is not None:
                    found = True
                    if not _compare(compare, fields):
                        return False
                if budget.should_yield(1):
                    yield
            start = keys[-1] + b"\0"
        return found or _compare(compare, None)

    def _fields(self, key: bytes, target: int) -> Fields | None:
        """Return what a compare needs of a key, or None if it is absent."""
        index = self._writer.index
        state = index.latest(key)
        if state is None:
            return None
        mod, sub, create, version, lease = state
        if mod > self._revision:
            position = index.position_at(key, self._revision)
        elif not version:
            return None
        elif target == _VALUE:
            position = mod, sub
        else:
            return key, create, mod, version, lease, b""
        if position is None:
            return None
        record = self._writer.read(*position)
        self._budget.work += len(record) >> 10
        return decode_record(record)

    def _check_put(self, arguments: list[Any]) -> None:
        # Check for a missing key before a missing lease, as etcd does in a transaction. For a put outside a
        # transaction, the order is reversed.
        if any(arguments[4:6]) and self._writer.index.state(arguments[0]) is None:
            raise errors.key_not_found()
        lease = arguments[2]
        if lease and lease not in self._writer.leases:
            raise errors.lease_not_found()

    def _check_revision(self, arguments: list[Any]) -> None:
        # As in etcd, a range within a transaction reads the newest revision only if it asks for revision 0. A negative
        # revision is compared with the compacted revision like any other.
        revision = arguments[3] if len(arguments) > 3 else 0
        if not revision:
            return
        if revision > self._revision:
            raise errors.future_revision()
        if revision < self._compacted():
            raise errors.compacted(self._compacted())

    def _visible_revision(self) -> int:
        """Return the revision that the next operation reads at, which includes this transaction's own changes."""
        return self._revision + 1 if self._writer.draft and not self._is_read_only else self._revision

    def _run(self, plan: Plan) -> Steps[None]:
        succeeded, steps = plan
        writer = self._writer
        result = self._result
        budget = self._budget
        result.add(b"\x82" + (b"\xf5" if succeeded else b"\xf4") + array_head(len(steps)))
        put_head = b"\x83\x01" + uint(self._revision + 1)
        put_done = put_head + NULL
        for op, arguments in steps:
            if op in (_PUT, _DELETE) and self._counts is not None:
                self._counts[op] += 1
            if op == _PUT:
                if len(arguments) == 2:
                    writer.put(arguments[0], arguments[1])
                    result.add(put_done)
                else:
                    result.add(put_head + put(writer, arguments))
            elif op == _TXN:
                # Add the CBOR that starts a nested transaction's result, with revision 0. As in etcd, a nested
                # transaction's header has no revision.
                result.add(b"\x83\x03\x00")
                yield from self._run(arguments)
            elif op == _DELETE and is_single_key(arguments):
                deleted = delete_one(writer, arguments)
                result.add(b"\x83\x02" + uint(self._visible_revision()) + deleted)
            elif op == _RANGE and len(arguments) == 1 and not self._is_read_only:
                # A fast path for reading a single key, which most transactions do if their compare fails.
                record = writer.get(arguments[0])
                found = b"\x83\x80\xf4\x00" if record is None else b"".join((b"\x83\x81", record, b"\xf4\x01"))
                result.add(b"\x83\x14" + uint(self._visible_revision()) + found)
            else:
                place = len(result.parts)
                yield from delete_range(writer, arguments, result) if op == _DELETE else self._range(arguments)
                result.insert(place, b"\x83" + uint(op) + uint(self._visible_revision()))
            if budget.should_yield():
                yield

    def _range(self, arguments: list[Any]) -> Steps[None]:
        """Run a range read within the transaction, and add it to the result.

        S15: a result above `REPLY_BYTES_MAX` fails the transaction. All members must agree on that, so each one
        measures the result, even if it does not keep it.
        """
        request = RangeRequest(*arguments)
        result = self._result
        budget = self._budget
        revision = self._ranges.pin(request, self._visible_revision())
        budget.work += _RANGE_WORK if request.range_end else WRITE_WORK
        may_be_too_large = request.range_end and not request.count_only and request.limit != 1
        if not may_be_too_large and (result.free_bytes < 0 or not self._is_result_wanted):
            result.give_up()
            return
        slices = self._ranges.slices(request, revision)
        place = len(result.parts)
        records = 0
        size = 0
        while True:
            try:
                batch = next(slices)
            except StopIteration as stop:
                more, count = stop.value
                break
            part = b"".join(batch)
            records += len(batch)
            size += len(part)
            result.add(part)
            if size > REPLY_BYTES_MAX or (self._is_read_only and result.free_bytes < 0):
                raise errors.answer_too_large()
            if not batch or budget.should_yield(len(batch) + (len(part) >> 10)):
                yield
        # The range may have scanned keys since its last yield that a filter or a limit left out. Add an estimate for
        # them to the work that decides when to yield to the event loop next.
        if not request.count_only or revision != self._visible_revision():
            budget.work += min(count, RANGE_SLICE_KEYS) >> 2
        result.insert(place, b"\x83" + array_head(records))
        result.add((b"\xf5" if more else b"\xf4") + uint(count))


def _compare(compare: list[Any], fields: Fields | None) -> bool:
    """Evaluate a compare for one key, or for an absent one."""
    target, relation, _, operand = compare[:4]
    # As in etcd, an absent key has 0 in all numeric fields, but every compare of its value is false, even `!=`.
    if fields is None and target == _VALUE:
        return False
    # As in etcd, an unknown relation is always true.
    return _RELATION.get(relation, _always_true)((fields or _ABSENT)[_FIELD_OF[target]], operand)


def put(writer: Writer, arguments: list[Any]) -> bytes:
    """Add a put to the writer's uncommitted changes, and return the encoded result. Raises `ApiError`."""
    lease = arguments[2] if (count := len(arguments)) > 2 else 0
    if lease and lease not in writer.leases:
        raise errors.lease_not_found()
    if count <= 3:
        writer.put(arguments[0], arguments[1], lease)
        return NULL
    if count > 6 and arguments[6]:
        return _add(writer, arguments[0], int(arguments[1]))
    key, value, _, want_previous, ignore_value, ignore_lease, *_ = *arguments, False, False
    if (ignore_value or ignore_lease) and writer.index.state(key) is None:
        raise errors.key_not_found()
    previous = writer.get(key) if want_previous or ignore_value or ignore_lease else None
    if previous is not None and (ignore_value or ignore_lease):
        *_, old_lease, old_value = decode_record(previous)
        lease = old_lease if ignore_lease else lease
        value = old_value if ignore_value else value
    (writer.put_copy if ignore_value else writer.put)(key, value, lease)
    return previous if want_previous and previous is not None else NULL


def _add(writer: Writer, key: bytes, amount: int) -> bytes:
    """Add `amount` to the counter at `key`, which keeps its lease, and return the encoded result. Raises `ApiError`."""
    # S39: look at the size first, so that a request of a few bytes cannot make every member read a large value.
    if writer.index.size(key) > len(key) + COUNTER_BYTES_MAX:
        raise errors.OutOfRange(_NOT_A_COUNTER)
    record = writer.get(key)
    *_, lease, old_value = (0, b"0") if record is None else decode_record(record)
    if (number := counter_of(old_value)) is None:
        raise errors.OutOfRange(_NOT_A_COUNTER)
    if not fits(number + amount):
        raise errors.OutOfRange(
            "coord: cannot add this amount, because the sum would not fit in a signed 64-bit number"
        )
    value = b"%d" % (number + amount)
    writer.put(key, value, lease)
    state = writer.index.state(key)
    assert state is not None
    mod, _, create, version, _ = state
    # S18: leave the key out. A long key would make the answer too large to record, so a retry would lose its number.
    return encode_record(b"", create, mod, version, lease, value)


def is_single_key(arguments: list[Any]) -> bool:
    """Return True if a delete names a single key."""
    return len(arguments) < 2 or not arguments[1]


def delete_one(writer: Writer, arguments: list[Any]) -> bytes:
    """Add the delete of one key to the writer's uncommitted changes, and return the encoded result."""
    previous = writer.get(arguments[0]) if len(arguments) > 2 and arguments[2] else None
    if not writer.delete(arguments[0]):
        return b"\x82\x00\x80"
    return b"\x82\x01\x80" if previous is None else b"\x82\x01\x81" + previous


def delete_range(writer: Writer, arguments: list[Any], result: ResultBuffer) -> Steps[None]:
    """Add the delete of a key range to the writer's uncommitted changes, and append its result to `result`."""
    want_previous = len(arguments) > 2 and arguments[2]
    budget = writer.budget
    place = len(result.parts)
    deleted = 0
    records = bytearray()
    for key in writer.keys_in(arguments[0], arguments[1]):
        if want_previous and len(records) <= result.free_bytes:
            records += writer.get(key) or b""
        deleted += writer.delete(key)
        if budget.should_yield():
            result.add(bytes(records))
            records.clear()
            yield
    if deleted:
        writer.ranges.append(interval(arguments[0], arguments[1]))
    result.add(bytes(records))
    result.insert(place, b"\x82" + uint(deleted) + array_head(deleted if want_previous else 0))
