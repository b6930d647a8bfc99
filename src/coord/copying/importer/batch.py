"""Writes the changes of an import so that all are made, or none."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any, Final

from attrs import define, field

from coord.client.core.retry import is_at_limit
from coord.client.op import put, txn
from coord.client.recipes.outages import PAUSE_S, report_wait
from coord.client.requests import Request
from coord.client.responses import TxnResponse
from coord.client.sync import for_commands
from coord.client.sync.client import BlockingClient
from coord.client.txn import Operation, lease_of
from coord.command_base.errors import CommandError
from coord.command_base.progress import Phase
from coord.command_base.wait import Wait
from coord.errors import AnswerGone, CoordError, FailedPrecondition, NotFound, Unimplemented
from coord.limits import KIB, MIB
from coord.protocol.locks import is_named_after, prefix_of
from coord.protocol.ops import Op

Item = tuple[bytes, bytes, int]
"""A key to import, as (key, value, lease id)."""


_NESTED: Final = 16
"""A small import is written as one transaction with three levels of nesting, and this many operations per list. Only
the longest list on each level counts against --max-txn-ops, so the maximum of 16³ puts (`_WHOLE`) counts as only 49
operations."""
_WHOLE: Final = _NESTED**3
_WHOLE_BYTES: Final = MIB
"""The most bytes to send as a single transaction. This is below a node's default request size limit."""
_PART: Final = 256
_PART_BYTES: Final = 256 * KIB
"""A large import is uploaded in several requests (parts), each with at most this many bytes of keys and values, unless
a single key-value is larger. A request of this size hardly delays other clients."""
_SENT_AT_ONCE: Final = 2
"""How many upload requests of a large import are in flight at once. Each one waits for the nodes' disks, so the next
one is sent in the meantime."""
_TTL_S: Final = 10
"""The TTL of the lease that owns the uploaded parts. If the command is killed, the cluster drops them after this
time."""


class ImportUnfinished(CommandError):
    """The import was committed, but waiting for the cluster to apply all of its changes failed."""


@define
class Batch:
    """Collects the changes of an import, and applies them all or nothing.

    A small number of puts without leases is normally sent as one transaction. Anything else is first uploaded to the
    cluster in parts, and then committed (see `mvcc.writes.imports`).
    """

    _client: BlockingClient
    _pool: Executor
    _stack: ExitStack
    _has_ended: threading.Event
    _replaces_leased: bool
    spared: int = 0
    """Set by `commit`: the number of puts that were skipped because their key had a different lease at that moment
    (S51)."""
    is_unguarded: bool = False
    """Set by `commit`: True if a large import may have overwritten keys that are attached to another lease, because the
    cluster's version is too old to skip such keys."""
    _puts: list[Item] = field(factory=list)
    _others: list[list[Any]] = field(factory=list)
    """The import's operations other than puts, such as deletes and lease grants, that are not uploaded yet. They are
    applied before the puts that are uploaded in the same request."""
    _locks: set[bytes] = field(factory=set)
    """The key prefixes of the locks for which the pending puts (`_puts`) already include a holder's or a waiter's key.
    A second key of the same lock must be written at a later revision, to keep the lock's order."""
    _size_bytes: int = 0
    _lease: int = 0
    """The lease to which the uploaded but uncommitted changes belong, so that the cluster drops them if this command
    dies. 0 if it has not been granted yet."""
    _parts: int = 0
    _sent: deque[Future[Any]] = field(factory=deque)
    _refusal: CoordError | None = None

    def put(self, item: Item) -> None:
        """Put a key."""
        key, value, lease = item
        # The key counts twice, because the transaction also has a compare on it.
        size_bytes = 2 * (len(self._client.namespace.encode()) + len(key)) + len(value)
        lock = prefix_of(key) if is_named_after(key, lease) else None
        # Upload the pending puts if they are too many or too large, or already include a key of the same lock. Two keys
        # of one lock with the same create revision would both be first in line (S25).
        if len(self._puts) == _WHOLE or self._size_bytes + size_bytes > _WHOLE_BYTES or lock in self._locks:
            self.store()
        if lock is not None:
            self._locks.add(lock)
        self._puts.append(item)
        self._size_bytes += size_bytes

    def delete(self, key: bytes) -> None:
        """Add a delete to the batch. The key must not have been put earlier in this batch."""
        if self._size_bytes + len(key) > _PART_BYTES:
            self.store()
        self.write(Op.DELETE_RANGE, key)
        self._size_bytes += len(key)

    def write(self, op: Op, *arguments: Any) -> None:
        """Add an operation other than a put to the batch, such as a lease grant or a change to users and roles."""
        if len(self._others) == _PART:
            self.store()
        self._others.append([int(op), list(arguments)])

    def commit(self) -> None:
        """Apply all collected changes atomically, and wait until they are applied."""
        if self._replaces_leased or self._lease or self._others or any(lease for _, _, lease in self._puts):
            self.store()
            for sent in self._sent:
                sent.result()
            self._commit_stored()
        elif self._puts:
            self._commit_whole()

    def lease(self) -> int:
        """Return the lease to which this import's uploaded changes belong until the commit, granting it if necessary.

        Another command can pass this id to `resolve_batch`, to wait for the import or cancel it. After this call, even
        a small import is uploaded and then committed, rather than sent as one transaction.
        """
        if not self._lease:
            self._lease = self._stack.enter_context(self._client.session(_TTL_S)).lease
        return self._lease

    def store(self) -> None:
        """Upload the changes collected so far, without committing. Changes added later are applied after them."""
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

    def _through_limit[Result](self, call: Callable[..., Result], *arguments: object) -> Result:
        """Call `call`, and keep retrying while the cluster rejects it because one of the user's limits is reached.

        An import that gave up at a limit would have to start from scratch, and would never get any further (S53).
        """
        while True:
            try:
                return call(*arguments)
            except CoordError as error:
                if not is_at_limit(error) or self._has_ended.wait(PAUSE_S):
                    raise
                report_wait("the import", error, self._refusal)
                self._refusal = error

    def _commit_whole(self) -> None:
        Phase("Writing keys").begin()
        nested = sparing_puts((key, value) for key, value, _ in self._puts)
        try:
            self.spared = _failed_compares(self._through_limit(lambda: self._client.txn(then=nested)).responses)
        except AnswerGone as error:
            # The transaction was applied, but its response is no longer available. The keys that it put had no lease at
            # its revision, so those with a lease are the ones that it skipped.
            read = partial(self._client.range_response, revision=error.details[0])
            self.spared = sum(pair.lease != 0 for key, _, _ in self._puts for pair in read(key).kvs)

    def _commit_stored(self) -> None:
        spare = partial(self._through_limit, _call, self._client, Op.IMPORT_SPARE, [self._lease])
        try:
            if not self._replaces_leased:
                spare()
        except Unimplemented, FailedPrecondition:
            # `IMPORT_SPARE`, which asks the cluster not to overwrite keys that have another lease, needs a newer
            # cluster version. Continue without that protection. If the error has another cause, the commit below fails
            # too.
            self.is_unguarded = True
        self._through_limit(_call, self._client, Op.IMPORT_COMMIT, [self._lease, self._parts])
        try:
            _wait(self._client, self._lease, self._parts)
        except CoordError as error:
            hint = "the cluster has received the whole import, and will write the remaining keys as soon as it can"
            raise ImportUnfinished(f"the import is not finished: {error}", hint=hint) from error
        try:
            if not self._replaces_leased and not self.is_unguarded:
                self.spared = spare()
        except CoordError as error:
            hint = "repeat the import with --dry-run to see which keys differ"
            raise CommandError(
                f"the import is finished, but the changed keys could not be counted: {error}", hint=hint
            ) from error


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
    """Wait for another command's import if it was committed, and otherwise discard its uploaded changes for good.

    `lease` is the lease to which those changes belong.
    """
    with suppress(NotFound):
        client.lease_revoke(lease)
    _wait(client, lease)


def _wait(client: BlockingClient, lease: int, parts: int = 0) -> None:
    """Wait until the cluster has applied a committed import. `parts` is their number, if known."""
    phase = Phase("Writing keys", parts).begin()

    def is_applied() -> bool:
        left: int = _call(client, Op.IMPORT_COMMIT, [lease, 0])
        phase.total = max(phase.total, left)
        phase.done = phase.total - left
        return not left

    Wait().until(is_applied)


def _call(client: BlockingClient, op: Op, arguments: list[Any]) -> Any:
    return for_commands.send(client, Request(op, arguments, lambda _, wire: wire, is_write=True))


def _parts(puts: list[Item]) -> Iterator[list[list[Any]]]:
    """Split `puts` into one list per upload request, limited in count and size. Yields at least one, maybe empty."""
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
    """Yield a `Batch`, and commit it if the `with` block ends without an error.

    Unless `replaces_leased` is set, a put is skipped if its key is attached to a different lease.
    """
    with ExitStack() as stack, ThreadPoolExecutor(_SENT_AT_ONCE) as pool:
        changes = Batch(client, pool, stack, has_ended := threading.Event(), replaces_leased)
        try:
            yield changes
            changes.commit()
        finally:
            # Stop the uploads that keep retrying because a limit of the user is reached. Leaving the `with` block waits
            # for the pool's threads, and would otherwise hang.
            has_ended.set()
