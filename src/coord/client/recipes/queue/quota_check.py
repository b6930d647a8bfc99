"""Keeps a queue's put out of the allowance beyond a quota, which is there for claims and locks (S16, S53). No I/O.

A node takes any transaction with a delete or a leased put for a worker's, and lets it pass a full quota. So if `then`
has such an operation, the client reads the quotas and the alarms, and refuses the put itself.

Other puts are written between that read and the write. To bound their effect, a client sends only so much at once that
`CROWD` clients together would leave half of the allowance. Its further puts take turns. If a single put is too large
for that, it is written only if the queue has got no item since the read.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator, Sequence
from types import TracebackType
from typing import Any, Final, NamedTuple, cast

from attrs import define, field

from coord import errors
from coord.client import op, requests
from coord.client.admin.quotas import Quota, QuotaListResponse, quota_list
from coord.client.core.client_core import ClientCore
from coord.client.core.retry import is_outage
from coord.client.responses import RangeResponse, TxnResponse
from coord.client.steps import AwaitWake, CallAll, Steps, ask_once
from coord.client.txn import Compare, Operation, create_revision
from coord.limits import ALLOWANCE_WRITE_BYTES, QUOTA_ALLOWANCE_BYTES_MIN, QUOTA_ALLOWANCE_KEYS_MIN
from coord.protocol.intervals import each_operation
from coord.protocol.ops import Op
from coord.protocol.queues.layout import END, FIRST
from coord.types import AlarmType

CROWD: Final = 256
"""How many clients may put at the same moment, and still leave half of the allowance."""
FREED_KEYS_MAX: Final = 128
"""How many keys of a range that `then` deletes count as freed. Only a read of their values shows their size."""

type _Wire = list[list[Any]]
"""The operations of a transaction's branch, as they are sent."""


class _Growth(NamedTuple):
    size_bytes: int = 0
    keys: int = 0


@define(eq=False)
class Producers:
    """The puts of one client that could pass a quota. Only recipe steps use it, and they all run on one thread."""

    core: ClientCore
    size_bytes: int = 0
    keys: int = 0
    """With `size_bytes`, the most that the puts on their way can add."""
    line: OrderedDict[QuotaCheck, None] = field(factory=OrderedDict)
    """The puts that take turns. The first has the turn."""


def producers_of(states: dict[type, Any], core: ClientCore) -> Producers:
    """Return the client's `Producers`. A forked child has another core, and must not wait for its parent's puts."""
    producers: Producers | None = states.get(Producers)
    if producers is None or producers.core is not core:
        producers = states[Producers] = Producers(core)
    return producers


def passes_for_worker(then: Sequence[Operation]) -> bool:
    """Return whether a node gives the allowance to a transaction with these operations, whichever of them run."""
    return any(
        code == Op.DELETE_RANGE or (code == Op.PUT and any(arguments[2:3]))
        for code, arguments in each_operation(_wire(then))
    )


@define(eq=False)
class QuotaCheck:
    """Decides whether one put has room. Keep its `with` block open until the put is answered."""

    producers: Producers
    prefix: bytes
    _counted: _Growth = field(factory=_Growth)
    _turn: AwaitWake = field(factory=AwaitWake)
    _races: int = 0

    def __enter__(self) -> QuotaCheck:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._count(_Growth())
        line = self.producers.line
        had_turn = self._has_turn
        line.pop(self, None)
        if had_turn and line:
            # In an outage all puts ask at once, because otherwise their timeouts would add up.
            is_cut_off = error is not None and is_outage(error) and not isinstance(error, errors.ResourceExhausted)
            for waiter in list(line) if is_cut_off else [next(iter(line))]:
                waiter._turn.wake()

    def admit(self, when: Sequence[Compare], operations: Sequence[Operation]) -> Steps[list[Compare]]:
        """Wait until a transaction may be sent, and return the compares to add to it. If they fail, call this again.

        Raises what a node raises for a write that has no allowance.
        """
        producers = self.producers
        asked = _wire(operations)
        most = _most_growth(asked)
        # A node gives no allowance to a write that adds more than this.
        own = _Growth(min(self._within(b"", most).size_bytes, ALLOWANCE_WRITE_BYTES), len(most))
        while True:
            had_turn = self._has_turn
            self._count(own)
            on_the_way = _Growth(producers.size_bytes, producers.keys)
            listed = yield from _read_quotas()
            quotas = [quota for quota in listed.quotas if self._within(quota.prefix, most).keys]
            if all(_fits_in_crowd(quota, on_the_way) for quota in quotas):
                return []
            if had_turn:
                break
            self._count(_Growth())
            producers.line[self] = None
            if not self._has_turn:
                yield self._turn
        growths = yield from _read_growth(when, asked, most)
        is_tight = False
        for quota in quotas:
            growth = self._within(quota.prefix, growths)
            _check(quota, growth)
            is_tight |= growth.size_bytes <= ALLOWANCE_WRITE_BYTES and not _fits_in_crowd(quota, growth)
        self._races += 1
        # So many items would have filled the room, so workers are making more, and the put must not starve.
        if not is_tight or self._races > CROWD:
            return []
        return [create_revision(self.prefix + FIRST, range_end=self.prefix + END) < listed.header.revision + 1]

    @property
    def _has_turn(self) -> bool:
        return next(iter(self.producers.line), None) is self

    def _count(self, growth: _Growth) -> None:
        self.producers.size_bytes += growth.size_bytes - self._counted.size_bytes
        self.producers.keys += growth.keys - self._counted.keys
        self._counted = growth

    def _within(self, quota_prefix: bytes, growths: dict[bytes, _Growth]) -> _Growth:
        """Add up the growth of the keys that count towards a quota, which sees each key with its namespace."""
        namespace = self.producers.core.namespace
        before = b"" if namespace is None else namespace.prefix
        counted = [growth for key, growth in growths.items() if (before + key).startswith(quota_prefix)]
        keys = sum(growth.keys for growth in counted)
        return _Growth(sum(growth.size_bytes for growth in counted) + keys * len(before), keys)


def _read_quotas() -> Steps[QuotaListResponse]:
    """Return the quotas. Raises the error of a full store, in which even a move of a value takes space."""
    listed, alarms = replies = yield CallAll([quota_list(serializable=False), requests.alarm_list()])
    for reply in replies:
        if isinstance(reply, errors.CoordError):
            raise reply
    if any(one.alarm == AlarmType.NOSPACE for one in alarms.answer.alarms):
        raise errors.no_space()
    return cast("QuotaListResponse", listed.answer)


def _measures(quota: Quota, growth: _Growth) -> Iterator[tuple[str, int, int, int, int]]:
    """Yield the unit, the use, the limit, the growth and the least allowance, for each limit that `growth` nears."""
    for unit, used, limit, added, allowance in (
        ("bytes", quota.size_bytes, quota.bytes_max, growth.size_bytes, QUOTA_ALLOWANCE_BYTES_MIN),
        ("keys", quota.keys, quota.keys_max, growth.keys, QUOTA_ALLOWANCE_KEYS_MIN),
    ):
        if limit is not None and added > 0:
            yield unit, used, limit, added, allowance


def _fits_in_crowd(quota: Quota, growth: _Growth) -> bool:
    return all(
        used + added <= limit and used + CROWD * added <= limit + allowance // 2
        for _, used, limit, added, allowance in _measures(quota, growth)
    )


def _check(quota: Quota, growth: _Growth) -> None:
    for unit, used, limit, added, _ in _measures(quota, growth):
        if used + added > limit:
            shown = quota.prefix.decode("utf-8", "backslashreplace")
            raise errors.QuotaExceeded(
                f"coord: quota exceeded: the prefix {shown} uses {used:,} of {limit:,} {unit}, and this write would "
                f"add {added:,}: delete keys there, or have root raise the quota",
                quota.prefix,
                unit,
                used,
                limit,
            )


def _most_growth(operations: _Wire) -> dict[bytes, _Growth]:
    """Return the growth of each key if the puts of all branches created their keys, and nothing was deleted."""
    most: dict[bytes, _Growth] = {}
    for code, arguments in each_operation(operations):
        if code == Op.PUT:
            key, value = arguments[:2]
            most[key] = max(most.get(key, _Growth()), _Growth(len(key) + len(value), 1))
    return most


def _read_growth(when: Sequence[Compare], operations: _Wire, most: dict[bytes, _Growth]) -> Steps[dict[bytes, _Growth]]:
    """Return the growth of each key if the transaction ran now, or `most` if its keys cannot be read."""
    try:
        answer = yield from ask_once(requests.txn(when, _as_reads(operations), []))
    except (errors.PermissionDenied, errors.ResourceExhausted) as error:
        if is_outage(error):
            raise
        return most
    return dict(_growths(operations if answer.succeeded else [], answer))


def _as_reads(operations: _Wire) -> list[Operation]:
    """Replace each put and delete by a read of its keys, at any depth, and leave out the other reads."""
    reads = []
    for code, arguments in _changes(operations):
        if code == Op.TXN:
            compares, *branches = arguments
            inner = [_wire(_as_reads(branch)) for branch in branches]
            reads.append(Operation(Op.TXN, [compares, *inner], depth=1))
        elif code == Op.DELETE_RANGE and any(arguments[1:2]):
            key, range_end, *_ = arguments
            reads.append(op.get(key, range_end=range_end, limit=FREED_KEYS_MAX))
        else:
            reads.append(op.get(arguments[0]))
    return reads


def _growths(operations: _Wire, answer: TxnResponse) -> Iterator[tuple[bytes, _Growth]]:
    """Yield each key that `operations` change, with its growth. `answer` is that of their `_as_reads`."""
    for (code, arguments), found in zip(_changes(operations), answer.responses, strict=True):
        if isinstance(found, TxnResponse):
            yield from _growths(arguments[1 if found.succeeded else 2], found)
            continue
        sizes = {kv.key: len(kv.key) + len(kv.value) for kv in cast("RangeResponse", found).kvs}
        if code == Op.DELETE_RANGE:
            yield from ((key, _Growth(-size, -1)) for key, size in sizes.items())
        elif not any(arguments[4:5]):  # a put with `ignore_value` changes no size
            key, value = arguments[:2]
            yield key, _Growth(len(key) + len(value) - sizes.get(key, 0), 1 - len(sizes))


def _changes(operations: _Wire) -> _Wire:
    return [operation for operation in operations if operation[0] != Op.RANGE]


def _wire(operations: Sequence[Operation]) -> _Wire:
    return [[int(operation.code), operation.arguments] for operation in operations]
