"""The requests for connections, disk usage and listed keys, and their responses."""

from __future__ import annotations

from typing import Any

from attrs import frozen

from coord.client.requests import Request
from coord.client.responses import Header
from coord.client.txn import Key, integer, key_bytes
from coord.protocol.connections import Connection
from coord.protocol.fields import from_items
from coord.protocol.ops import Method
from coord.types import UsageKind


@frozen
class ConnectionsResponse:
    """The client connections of all members.

    `count` is their total number, including those that the limit left out. `silent` names the members that gave no
    answer, and why.
    """

    header: Header
    connections: list[Connection]
    count: int
    silent: dict[str, str]

    def __bool__(self) -> bool:
        return bool(self.connections or self.count)


@frozen
class Usage:
    """The space that a key or a group of keys uses.

    `keys` and `size_bytes` cover the current data. `old_versions` and `history_bytes` cover the history, which a
    compaction would free.
    """

    name: bytes
    kind: UsageKind
    keys: int
    size_bytes: int
    old_versions: int
    history_bytes: int


@frozen
class DiskUsageResponse:
    """Disk usage by prefix, the largest row first. `total` also covers the `left_out` rows that the limit cut off."""

    header: Header
    total: Usage
    rows: list[Usage]
    left_out: int

    def __bool__(self) -> bool:
        return bool(self.total.keys)


@frozen
class ListedKey:
    """A key or a folder in a listing.

    For a folder, the only figure that is set is `keys`, the number of keys below it.
    """

    name: bytes
    is_folder: bool
    keys: int
    size_bytes: int
    mod_revision: int
    lease: int


@frozen
class KeyListResponse:
    """One page of a key listing. Pass `next` as `start` to get the following page; it is empty on the last one."""

    header: Header
    items: list[ListedKey]
    next: bytes

    def __bool__(self) -> bool:
        return bool(self.items)


def connections(sort: str, limit: int, reverse: bool) -> Request[ConnectionsResponse]:
    """Ask one node for the connections of all members."""

    def parse(header: Header, wire: Any) -> ConnectionsResponse:
        rows, count, silent, *_ = wire
        found = [Connection(*row[: len(Connection._fields)]) for row in rows]
        return ConnectionsResponse(header, found, count, {name: why for name, why, *_ in silent})

    return Request(Method.CONNECTIONS, [sort, integer(limit), bool(reverse)], parse)


def disk_usage(prefix: Key, depth: int, limit: int, serializable: bool) -> Request[DiskUsageResponse]:
    """Ask for keys and bytes by prefix."""

    def parse(header: Header, wire: Any) -> DiskUsageResponse:
        whole, parts, left_out, *_ = wire
        total, *rows = [from_items(Usage, name, UsageKind(kind), *counts) for name, kind, *counts in (whole, *parts)]
        return DiskUsageResponse(header, total, rows, left_out)

    arguments = [key_bytes(prefix), integer(depth), integer(limit), bool(serializable)]
    return Request(Method.DISK_USAGE, arguments, parse)


def key_list(prefix: Key, start: Key, limit: int, search: Key, serializable: bool) -> Request[KeyListResponse]:
    """Ask for one page of the keys and folders directly below `prefix`, or of the keys that match `search`."""

    def parse(header: Header, wire: Any) -> KeyListResponse:
        rows, next_key, *_ = wire
        return KeyListResponse(header, [from_items(ListedKey, *row) for row in rows], next_key)

    arguments = [key_bytes(prefix), key_bytes(start), integer(limit), key_bytes(search), bool(serializable)]
    return Request(Method.KEY_LIST, arguments, parse)
