"""Limits how much data the puts with `ignore_value` in one log entry can copy (S39).

Such a put is a few bytes long, but stores its key's current value again, so one frame could write gigabytes. Apply
cannot refuse it, because members on older releases would accept it and diverge (S15). So the proposing member counts
the copied values against the quota. It also spreads such puts over several entries, so that each entry copies a
bounded amount.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from attrs import define, field

from coord import errors
from coord.codec import decode_trusted, encode
from coord.errors import ResourceExhausted
from coord.limits import ENTRY_COPIED_BYTES_MAX, MIB
from coord.node.writes.waiters import Waiter
from coord.protocol.entries import Resolutions
from coord.protocol.ops import Op, Resolved

_PUT: Final = int(Op.PUT)
_TXN: Final = int(Op.TXN)
_TOO_MUCH: Final = ResourceExhausted(
    f"coord: the puts with ignore_value in this transaction would copy more than {ENTRY_COPIED_BYTES_MAX // MIB} MiB "
    "of existing values: split the transaction"
)


class Copied(NamedTuple):
    """How many bytes a write's `ignore_value` puts copy.

    `size_bytes` is based on the keys' current values. `worst_bytes` assumes that values of the maximum size replace
    them before the write is applied.
    """

    size_bytes: int
    worst_bytes: int


@define
class CopyLimiter:
    """Checks how many bytes clients' `ignore_value` puts would copy, since each stores its key's value again.

    Value sizes are cached, so call `begin` before each batch of checks.
    """

    value_bytes: Callable[[bytes], int]
    fits: Callable[[list[Any], int], bool]
    """Returns True if the quota lets this write grow the store by this many bytes."""
    pending: Callable[[], Iterable[Waiter]]
    """Returns the batches of writes that this member has accepted from its clients, but has not applied yet."""
    max_request_bytes: int
    _sizes: dict[bytes, int] = field(factory=dict)
    _read_bytes: int = 0
    _pending_bytes: int | None = None

    def begin(self) -> None:
        """Start a new batch of checks, by discarding the value sizes and totals that the previous batch cached."""
        if self._pending_bytes is not None:
            self._sizes = {}
            self._read_bytes = 0
            self._pending_bytes = None

    def check(self, writes: Sequence[list[Any]], resolved: dict[int, Any]) -> dict[int, Copied]:
        """Return how much each valid write copies, by its position. Mark those that copy too much as refused.

        The refusals are added to `resolved`.
        """
        copied: dict[int, Copied] = {}
        for position, write in enumerate(writes):
            if position in resolved or not (keys := _copied_keys(write[1], write[3])):
                continue
            if self._pending_bytes is None:
                self._pending_bytes = sum(waiter.copied_bytes for waiter in self.pending())
            size_bytes = sum(map(self._size, keys))
            if size_bytes > ENTRY_COPIED_BYTES_MAX:
                resolved[position] = (Resolved.REFUSED, _TOO_MUCH._to_wire())
            elif not self.fits(write, self._pending_bytes + size_bytes):
                resolved[position] = (Resolved.REFUSED, errors.no_space()._to_wire())
            else:
                self._pending_bytes += size_bytes
                copied[position] = Copied(size_bytes, len(keys) * self.max_request_bytes)
        return copied

    def _size(self, key: bytes) -> int:
        if key not in self._sizes:
            if self._read_bytes > ENTRY_COPIED_BYTES_MAX:
                return self.max_request_bytes  # assume the worst: reading more values would stall the loop
            self._sizes[key] = self.value_bytes(key)
            self._read_bytes += self._sizes[key]
        return self._sizes[key]


def split_frame(whole: Waiter, copied: dict[int, Copied]) -> Iterator[Waiter]:
    """Split a client's batch of writes so that the `ignore_value` puts of each part fit into one log entry.

    Such puts copy their key's current value, and one entry may copy at most `ENTRY_COPIED_BYTES_MAX`. A write that
    exceeds the limit by itself is the only copying write in its part.
    """
    begin = size_bytes = worst_bytes = 0
    for position, one in copied.items():
        if worst_bytes and worst_bytes + one.worst_bytes > ENTRY_COPIED_BYTES_MAX:
            yield _part(whole, begin, position, size_bytes, worst_bytes)
            begin = position
            size_bytes = 0
            worst_bytes = 0
        size_bytes += one.size_bytes
        worst_bytes += one.worst_bytes
    yield _part(whole, begin, len(whole.ids), size_bytes, worst_bytes)


def _part(whole: Waiter, begin: int, end: int, size_bytes: int, worst_bytes: int) -> Waiter:
    frame = whole.frame
    if end - begin < len(whole.ids):
        body = encode(frame.decoded[begin:end])
        resolved: Resolutions = {at - begin: frame.resolved[at] for at in range(begin, end) if at in frame.resolved}
        frame = frame._replace(resolved=resolved, body=body, decoded=decode_trusted(body))
    return Waiter(0, whole.sink, list(whole.ids)[begin:end], frame, whole.address, size_bytes, worst_bytes)


def _copied_keys(op: int, arguments: list[Any]) -> Sequence[bytes]:
    if op == _PUT:
        return arguments[:1] if len(arguments) > 4 and arguments[4] else ()
    if op != _TXN:
        return ()
    # Skip operations with at most two arguments, such as plain puts. Only a longer put can have `ignore_value`, and a
    # nested transaction has three.
    return [key for branch in arguments[1:] for one in branch if len(one[1]) > 2 for key in _copied_keys(*one)]
