"""Imports keys into a running cluster. Keys that are already equal are not written, so an import can be repeated."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator
from typing import Any, Final

from attrs import define, field

from coord.client.sync.client import BlockingClient
from coord.client.work_keys.catalog import Catalog, Entry
from coord.command_base.errors import CommandError
from coord.command_base.progress import KEYS, Phase
from coord.copying.importer.batch import Batch, Item
from coord.copying.importer.lookup import read_keys
from coord.limits import MIB
from coord.protocol.locks import is_named_after
from coord.protocol.ops import Op

_COMPARED_BYTES: Final = 64 * MIB
"""How much of the source is held in memory and compared at once. The keys of a source come in any order, and only many
of them together lie close enough to be read by ranges."""
_ITEM_BYTES: Final = 256
"""About what Python needs for an item, beside its key and value."""
_KEYS_KNOWN_MAX: Final = 100_000
"""If the cluster has at most this many keys, the import of an etcd snapshot lists them first, and then only reads the
values of keys that exist."""
_ROWS_MAX: Final = 10_000
"""A dry run lists at most this many changes, and only counts the rest."""


@define
class ImportResult:
    """What an import did, or would do if `is_dry_run`.

    In a dry run, `rows` has the kind and the name of each change.
    """

    is_dry_run: bool
    rows: list[tuple[str, str]] = field(factory=list)
    changes: int = 0
    same: int = 0
    left_out: int = 0
    """How many keys were skipped because of a lease: for example, the key has another lease in the target cluster, or
    its record in a JSON file has a lease."""
    left_alone: set[Entry] = field(factory=set)
    keys: int = 0
    """How many keys of the source were compared with the cluster."""
    is_unguarded: bool = False
    notes: list[str] = field(factory=list)
    counts: dict[str, Any] = field(factory=dict)

    def note(self, change: str, name: str) -> None:
        """In a dry run, add a change to the list that is shown to the user, unless that list is full."""
        if self.is_dry_run and len(self.rows) < _ROWS_MAX:
            self.rows.append((change, name))

    def settle(self, changes: Batch) -> None:
        """Update the counts after the batch is committed, for the puts that it skipped because of a lease."""
        self.changes -= changes.spared
        self.left_out += changes.spared
        self.is_unguarded = changes.is_unguarded


@define
class LeaseGranter:
    """Adds a grant to the batch for each lease that the imported keys need, once per lease."""

    changes: Batch
    ttl_s_of: Callable[[int], int]
    living: Container[int] = ()
    """The leases that already exist in the cluster, and so need no grant."""
    granted: set[int] = field(factory=set)

    def need(self, lease: int) -> None:
        """Add a grant for `lease` unless it exists. Raises `CommandError` for a negative id, which only etcd allows."""
        if lease < 0:
            hint = "stop the lease's owner, revoke the lease in etcd, which deletes its keys, and repeat the import"
            raise CommandError(f"cannot import the lease {lease:x}, because coord has no negative lease ids", hint=hint)
        if lease not in self.living and lease not in self.granted:
            self.changes.write(Op.LEASE_GRANT, self.ttl_s_of(lease), lease)
            self.granted.add(lease)


def import_keys(
    client: BlockingClient,
    changes: Batch,
    items: Iterable[Item],
    is_dry_run: bool,
    spared: Catalog,
    leases: LeaseGranter | None = None,
    existing: Container[bytes] | None = None,
    *,
    total: int = 0,
) -> ImportResult:
    """Add a put to `changes` for each item that differs from what the cluster has.

    A dry run only counts and lists them.

    Keys that are attached to another lease in the cluster are skipped. So are the keys of the cluster's work queues and
    scheduled jobs, which `spared` lists. `existing` is the set of all keys in the cluster, if known, and saves reading
    keys that do not exist. `total` is the number of items, if known.
    """
    result = ImportResult(is_dry_run)
    phase = Phase("Counting changes" if is_dry_run else "Sending keys", total, KEYS)
    for item, found in _compared(client, items, existing, phase):
        key, _, lease = item
        result.keys += 1
        has_same_value, lease_here = found or (False, 0)
        if has_same_value and lease in (0, lease_here):
            result.same += 1
            continue
        # S51: do not recreate a lock's key if its lease is alive in this cluster. The lease's owner may have released
        # the lock since the file was written.
        is_owners = leases is not None and lease in leases.living and is_named_after(key, lease)
        # Skip keys that are attached to a different lease. A key can also get a lease after this read, so the batch
        # checks again when it writes.
        if is_owners or lease_here not in (0, lease):
            result.left_out += 1
            continue
        if owner := spared.owner_of(key):
            result.left_alone.add(owner)
            continue
        result.changes += 1
        result.note("new" if found is None else "changed", key.decode("utf-8", "backslashreplace"))
        if not is_dry_run:
            if lease and leases is not None:
                leases.need(lease)
            changes.put(item)
    return result


def _compared(
    client: BlockingClient, items: Iterable[Item], existing: Container[bytes] | None, using: Phase
) -> Iterator[tuple[Item, tuple[bool, int] | None]]:
    """Yield each item with whether the cluster has the same value and with the key's lease there, or with None.

    `using` is the phase of what the caller does with the items.
    """
    comparing = Phase("Comparing keys", using.total, KEYS).begin()
    for some in _portions(items):
        values = {key: value for key, value, _ in some if existing is None or key in existing}
        comparing.begin().done += len(some) - len(values)
        pairs = read_keys(client, values, comparing)
        found = {pair.key: (pair.value == values[pair.key], pair.lease) for pair in pairs}
        yield from ((item, found.get(item[0])) for item in using.begin().counted(some))


def _portions(items: Iterable[Item]) -> Iterator[list[Item]]:
    some: list[Item] = []
    size_bytes = 0
    for item in items:
        some.append(item)
        key, value, _ = item
        size_bytes += _ITEM_BYTES + len(key) + len(value)
        if size_bytes >= _COMPARED_BYTES:
            yield some
            some, size_bytes = [], 0
    yield some


def count(client: BlockingClient) -> int:
    """Return how many keys the cluster has."""
    return client.range_response(b"", prefix=True, count_only=True).count


def existing_keys(client: BlockingClient) -> set[bytes] | None:
    """Return the set of all keys in the cluster, or None if there are more than `_KEYS_KNOWN_MAX`."""
    if count(client) > _KEYS_KNOWN_MAX:
        return None
    return {pair.key for pair in client.range(b"", prefix=True, keys_only=True)}
