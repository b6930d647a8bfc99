"""Writes the changes of an import so that all are made, or none."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any, Final, TypeVar

from attrs import define, field

from coord.client.core.retry import is_at_limit
from coord.client.op import put, txn
from coord.client.recipes.outages import PAUSE_S, report_wait
from coord.client.requests import Request
from coord.client.responses import TxnResponse
from coord.client.sync import for_commands
from coord.client.sync.client import BlockingClient
from coord.client.txn import Operation, lease_of
from coord.errors import AnswerGone, CoordError, FailedPrecondition, NotFound, Unimplemented
from coord.limits import KIB, MIB
from coord.protocol.locks import is_named_after, prefix_of
from coord.protocol.ops import Op
from coord.tools.errors import CommandError
from coord.tools.wait import Wait

Item = tuple[bytes, bytes, int]
"""The key, value and lease of a pair."""

_Result = TypeVar("_Result")

_NESTED: Final = 16
"""Only the longest list of each level counts against --max-txn-ops. So `_WHOLE` puts count as 49 operations."""
_WHOLE: Final = _NESTED**3
_WHOLE_BYTES: Final = MIB
"""A node takes larger requests with its default settings."""
_PART: Final = 256
_PART_BYTES: Final = 256 * KIB
"""Other clients hardly wait for a part of this size."""
_SENT_AT_ONCE: Final = 2
"""Each part waits for the disks of the nodes. So the next one is on its way meanwhile."""
_TTL_S: Final = 10
"""The cluster drops the parts of a killed command after this time."""


class ImportUnfinished(CommandError):
    """A batch is committed, but its end could not be awaited."""


@define
class Batch:
    """Collects changes. A few puts are one transaction. More are stored first (`mvcc.writes.imports`)."""

    _client: BlockingClient
    _pool: Executor
    _stack: ExitStack
    _has_ended: threading.Event
    _replaces_leased: bool
    spared: int = 0
    """After the commit: how many puts were not made, because their key had another lease at that moment (S51)."""
    is_unguarded: bool = False
    """After the commit: the cluster was too old to spare leased keys in a batch of this kind."""
    _puts: list[Item] = field(factory=list)
    _others: list[list[Any]] = field(factory=list)
    """In a part, they are applied before the puts."""
    _locks: set[bytes] = field(factory=set)
    """The prefixes of the contenders in `_puts`."""
    _size_bytes: int = 0
    _lease: int = 0
    """What the stored parts belong to, once there are any."""
    _parts: int = 0
    _sent: deque[Future[Any]] = field(factory=deque)
    _refusal: CoordError | None = None

    def put(self, item: Item) -> None:
        """Put a key."""
        # The key is in a compare too.
        size_bytes = 2 * (len(self._client.namespace.encode()) + len(item[0])) + len(item[1])
        lock = prefix_of(item[0]) if is_named_after(item[0], item[2]) else None
        # S25: two contenders with one create revision would both be first.
        if len(self._puts) == _WHOLE or self._size_bytes + size_bytes > _WHOLE_BYTES or lock in self._locks:
            self.store()
        if lock is not None:
            self._locks.add(lock)
        self._puts.append(item)
        self._size_bytes += size_bytes

    def delete(self, key: bytes) -> None:
        """Delete a key that this batch has not put so far."""
        if self._size_bytes + len(key) > _PART_BYTES:
            self.store()
        self.write(Op.DELETE_RANGE, key)
        self._size_bytes += len(key)

    def write(self, op: Op, *arguments: Any) -> None:
        """Grant a lease, or add to users and roles."""
        if len(self._others) == _PART:
            self.store()
        self._others.append([int(op), list(arguments)])

    def commit(self) -> None:
        """Make all changes, and wait for that."""
        if self._replaces_leased or self._lease or self._others or any(lease for _, _, lease in self._puts):
            self.store()
            for sent in self._sent:
                sent.result()
            self._commit_stored()
        elif self._puts:
            self._commit_whole()

    def lease(self) -> int:
        """Return the lease of the parts, for `resolve_batch`. After this call, even a few changes are stored first."""
        if not self._lease:
            self._lease = self._stack.enter_context(self._client.session(_TTL_S)).lease
        return self._lease

    def store(self) -> None:
        """Send what was collected. Later changes are made after it."""
        lease = self.lease()
        for puts in _parts(self._puts):
            if len(self._sent) == _SENT_AT_ONCE:
                self._sent.popleft().result()
            part = [lease, self._parts, puts, self._others]
            self._sent.append(self._pool.submit(self._through_limit, _call, self._client, Op.IMPORT_PART, part))
            self._parts = self._parts + 1
            self._others = []
        self._puts = []
        self._size_bytes = 0
        self._locks.clear()

    def _through_limit(self, call: Callable[..., _Result], *arguments: object) -> _Result:
        """S53: a command that ended at a limit would begin from nothing again, and never get further."""
        while True:
            try:
                return call(*arguments)
            except CoordError as error:
                if not is_at_limit(error) or self._has_ended.wait(PAUSE_S):
                    raise
                report_wait("the import", error, self._refusal)
                self._refusal = error

    def _commit_whole(self) -> None:
        nested = sparing_puts((key, value) for key, value, _ in self._puts)
        try:
            self.spared = _failed_compares(self._through_limit(lambda: self._client.txn(then=nested)).responses)
        except AnswerGone as error:
            # It is applied, and no key that it has put had a lease at its revision.
            read = partial(self._client.range_response, revision=error.details[0])
            self.spared = sum(pair.lease != 0 for key, _, _ in self._puts for pair in read(key).kvs)

    def _commit_stored(self) -> None:
        spare = partial(self._through_limit, _call, self._client, Op.IMPORT_SPARE, [self._lease])
        try:
            if not self._replaces_leased:
                spare()
        except (Unimplemented, FailedPrecondition):
            # Its upgrade is not finished. If the reason is another one, the commit is refused too.
            self.is_unguarded = True
        self._through_limit(_call, self._client, Op.IMPORT_COMMIT, [self._lease, self._parts])
        try:
            _wait(self._client, self._lease)
        except CoordError as error:
            hint = "the cluster has the whole import, and writes the rest as soon as it can"
            raise ImportUnfinished(f"the import is not finished: {error}", hint=hint) from error
        try:
            if not self._replaces_leased and not self.is_unguarded:
                self.spared = spare()
        except CoordError as error:
            hint = "repeat it with --dry-run to see which keys differ"
            raise CommandError(f"the import is finished, but its counts are not known: {error}", hint=hint) from error


def sparing_puts(pairs: Iterable[tuple[bytes, bytes]]) -> list[Operation]:
    """Return the operations of a transaction that puts each key unless it has a lease."""
    nested = [txn(when=[lease_of(key) == 0], then=[put(key, value)]) for key, value in pairs]
    while len(nested) > _NESTED:
        nested = [txn(then=nested[at : at + _NESTED]) for at in range(0, len(nested), _NESTED)]
    return nested


def _failed_compares(responses: Sequence[object]) -> int:
    nested = (one for one in responses if isinstance(one, TxnResponse))
    return sum(_failed_compares(one.responses) if one.succeeded else 1 for one in nested)


def resolve_batch(client: BlockingClient, lease: int) -> None:
    """Resolve the batch of another command: wait for its changes if it is committed, and else drop it for good."""
    with suppress(NotFound):
        client.lease_revoke(lease)
    _wait(client, lease)


def _wait(client: BlockingClient, lease: int) -> None:
    Wait().until(lambda: not _call(client, Op.IMPORT_COMMIT, [lease, 0]))


def _call(client: BlockingClient, op: Op, arguments: list[Any]) -> Any:
    return for_commands.send(client, Request(True, op, arguments, lambda _, wire: wire))


def _parts(puts: list[Item]) -> Iterator[list[list[Any]]]:
    """Yield at least one part."""
    part: list[list[Any]] = []
    size_bytes = 0
    for key, value, lease in puts:
        size_bytes += len(key) + len(value)
        if part and (len(part) == _PART or size_bytes > _PART_BYTES):
            yield part
            part = []
            size_bytes = len(key) + len(value)
        part.append([key, value, lease])
    yield part


@contextmanager
def batch(client: BlockingClient, *, replaces_leased: bool = False) -> Iterator[Batch]:
    """Collect changes, and make them if the block ends without an error.

    No put takes the lease of a key, unless `replaces_leased`.
    """
    with ExitStack() as stack, ThreadPoolExecutor(_SENT_AT_ONCE) as pool:
        changes = Batch(client, pool, stack, has_ended := threading.Event(), replaces_leased)
        try:
            yield changes
            changes.commit()
        finally:
            has_ended.set()  # the pool waits for its threads
