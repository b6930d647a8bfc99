"""The requests for connections, disk usage and listed keys, and their responses."""

from __future__ import annotations

from typing import Any

from attrs import frozen

from coord.client.requests import Request
from coord.client.responses import Header
from coord.client.txn import Key, integer, key_bytes
from coord.protocol.connections import Connection
from coord.protocol.ops import Method
from coord.types import UsageKind


@frozen
class ConnectionsResponse:
    """`count` includes the connections behind the limit. `silent` names the members that gave no answer, and why."""

    header: Header
    connections: list[Connection]
    count: int
    silent: dict[str, str]


@frozen
class Usage:
    """The space of some keys. `keys` and `size_bytes` are what lives. A compaction would free the rest."""

    name: bytes
    kind: UsageKind
    keys: int
    size_bytes: int
    old_versions: int
    history_bytes: int


@frozen
class DiskUsageResponse:
    """The largest row comes first. `total` includes the `left_out` rows behind the limit."""

    header: Header
    total: Usage
    rows: list[Usage]
    left_out: int


@frozen
class ListedKey:
    """A key, or a folder. A folder has only `keys`, the number of all keys below it."""

    name: bytes
    is_folder: bool
    keys: int
    size_bytes: int
    mod_revision: int
    lease: int


@frozen
class KeyListResponse:
    """One page. `next` is the `start` of the next one, or empty at the end."""

    header: Header
    items: list[ListedKey]
    next: bytes


def connections(sort: str, limit: int, reverse: bool) -> Request[ConnectionsResponse]:
    """Ask one node for the connections of all members."""

    def parse(header: Header, wire: Any) -> ConnectionsResponse:
        found = [Connection(*row[: len(Connection._fields)]) for row in wire[0]]
        return ConnectionsResponse(header, found, wire[1], {row[0]: row[1] for row in wire[2]})

    return Request(False, Method.CONNECTIONS, [sort, integer(limit), bool(reverse)], parse)


def disk_usage(prefix: Key, depth: int, limit: int, serializable: bool) -> Request[DiskUsageResponse]:
    """Ask for keys and bytes by prefix."""

    def parse(header: Header, wire: Any) -> DiskUsageResponse:
        total, *rows = [Usage(row[0], UsageKind(row[1]), *row[2:6]) for row in (wire[0], *wire[1])]
        return DiskUsageResponse(header, total, rows, wire[2])

    arguments = [key_bytes(prefix), integer(depth), integer(limit), bool(serializable)]
    return Request(False, Method.DISK_USAGE, arguments, parse)


def key_list(prefix: Key, start: Key, limit: int, search: Key, serializable: bool) -> Request[KeyListResponse]:
    """Ask for one page of a level of the tree, or of a search."""

    def parse(header: Header, wire: Any) -> KeyListResponse:
        return KeyListResponse(header, [ListedKey(*row[:6]) for row in wire[0]], wire[1])

    arguments = [key_bytes(prefix), key_bytes(start), integer(limit), key_bytes(search), bool(serializable)]
    return Request(False, Method.KEY_LIST, arguments, parse)
