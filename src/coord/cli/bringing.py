"""Brings keys into a running cluster. What is there already is not written again, so an import can be repeated."""

from __future__ import annotations

from collections import deque
from collections.abc import Container, Iterable, Iterator, Mapping
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from itertools import islice
from typing import Any, Final

from attrs import define, field

from coord.client.blocking import BlockingClient
from coord.client.op import get, put, txn
from coord.client.responses import RangeResponse
from coord.client.txn import Operation
from coord.limits import MAX_TXN_OPS_DEFAULT, MIB
from coord.types import KeyValue

Item = tuple[bytes, bytes, int]
"""The key, value and lease of a pair."""

_READ_AT_ONCE: Final = 32
"""Values of the largest size still fit into one reply."""
_COMPARED_AT_ONCE: Final = 100
_NESTED: Final = MAX_TXN_OPS_DEFAULT // 2
"""A transaction may have this many others in it, with as many operations each."""
_WHOLE_MAX: Final = _NESTED * _NESTED
_PART: Final = 4 * _NESTED
"""An import that does not fit into one transaction has small ones, so that other clients hardly wait."""
_BYTES_AT_ONCE: Final = MIB
"""A node takes larger requests with its default settings."""
_SENT_AT_ONCE: Final = 2
"""Each transaction waits for the disks of the nodes. So the next one is on its way meanwhile."""
_KEYS_KNOWN_MAX: Final = 100_000
"""If a cluster has no more keys, a large import reads their names first. Then it only asks for values that exist."""
_ROWS_MAX: Final = 10_000
"""A trial shows no more changes, and only counts the others."""


@define
class Done:
    """What an import has done, or would do if `is_trial`. Then `rows` has the kind and the name of each change."""

    is_trial: bool
    rows: list[tuple[str, str]] = field(factory=list)
    changes: int = 0
    same: int = 0
    left_out: int = 0
    words: list[str] = field(factory=list)
    counts: dict[str, Any] = field(factory=dict)

    def note(self, change: str, name: str) -> None:
        """Add a row to a trial, if there are not too many."""
        if self.is_trial and len(self.rows) < _ROWS_MAX:
            self.rows.append((change, name))


@define
class Leases:
    """Grants the leases that keys need, once each. `ttls_s` has all that can be granted, by id."""

    client: BlockingClient
    ttls_s: Mapping[int, int]
    _existing: set[int] | None = None

    def need(self, lease: int) -> None:
        """Make sure that the lease exists."""
        if self._existing is None:
            self._existing = set(self.client.leases())
        if lease not in self._existing:
            self.client.lease_grant(self.ttls_s[lease], lease=lease)
            self._existing.add(lease)

    def need_all(self) -> None:
        """Also grant those without keys. A session that holds no lock at the moment has such a lease."""
        for lease in self.ttls_s:
            self.need(lease)


@define
class _Parts:
    """Puts keys in one transaction if they fit, so that the import is there as a whole or not at all."""

    client: BlockingClient
    pool: Executor
    _changes: list[Operation] = field(factory=list)
    _size_bytes: int = 0
    _sent: deque[Future[Any]] = field(factory=deque)

    def put(self, item: Item) -> None:
        """Put a key, now or with those that follow."""
        key, value, lease = item
        size_bytes = len(key) + len(value)
        if len(self._changes) == _WHOLE_MAX or self._size_bytes + size_bytes > _BYTES_AT_ONCE:
            self.write(at_once=_PART)
        self._changes.append(put(key, value, lease=lease))
        self._size_bytes += size_bytes

    def write(self, at_once: int = _WHOLE_MAX) -> None:
        """Write what waits, with at most `at_once` changes in a transaction."""
        for whole in _pieces(self._changes, at_once):
            if len(self._sent) == _SENT_AT_ONCE:
                self._sent.popleft().result()
            then = [txn(then=piece) for piece in _pieces(whole, _NESTED)]
            self._sent.append(self.pool.submit(self.client.txn, then=then))
        self._changes, self._size_bytes = [], 0

    def finish(self) -> None:
        """Write what waits, and wait until all is written. Raises the first error."""
        self.write()
        for sent in self._sent:
            sent.result()


def _pieces(changes: list[Operation], size: int) -> Iterator[list[Operation]]:
    return (changes[start : start + size] for start in range(0, len(changes), size))


def bring(
    client: BlockingClient,
    items: Iterable[Item],
    is_trial: bool,
    leases: Leases | None = None,
    existing: Container[bytes] | None = None,
) -> Done:
    """Put what differs. `existing` has the keys of the cluster, if they are known."""
    done = Done(is_trial)
    with ThreadPoolExecutor(_SENT_AT_ONCE) as pool:
        parts = _Parts(client, pool)
        for item, found in _compared(client, items, existing):
            key, value, lease = item
            if found is not None and found.value == value and (not lease or found.lease == lease):
                done.same += 1
                continue
            done.changes += 1
            done.note("new" if found is None else "changed", key.decode("utf-8", "backslashreplace"))
            if not is_trial:
                if lease and leases is not None:
                    leases.need(lease)
                parts.put(item)
        parts.finish()
    if leases is not None and not is_trial:
        leases.need_all()
    return done


def _compared(
    client: BlockingClient, items: Iterable[Item], existing: Container[bytes] | None
) -> Iterator[tuple[Item, KeyValue | None]]:
    """Yield each item, with what the cluster has under its key."""
    items = iter(items)
    while batch := list(islice(items, _COMPARED_AT_ONCE)):
        before = _current(client, [key for key, _, _ in batch if existing is None or key in existing])
        yield from ((item, before.get(item[0])) for item in batch)


def count(client: BlockingClient) -> int:
    """Return how many keys the cluster has."""
    return client.range_response(b"", prefix=True, count_only=True).count


def existing_keys(client: BlockingClient) -> set[bytes] | None:
    """Return the keys of the cluster, or None if there are many."""
    if count(client) > _KEYS_KNOWN_MAX:
        return None
    return {pair.key for pair in client.range(b"", prefix=True, keys_only=True)}


def _current(client: BlockingClient, keys: list[bytes]) -> dict[bytes, KeyValue]:
    """Return the present pairs of those keys that exist."""
    found = {}
    for start in range(0, len(keys), _READ_AT_ONCE):
        for response in client.txn(then=[get(key) for key in keys[start : start + _READ_AT_ONCE]]).responses:
            assert isinstance(response, RangeResponse)
            found.update({pair.key: pair for pair in response.kvs})
    return found
