"""Recognizes the WAL that `etcdutl snapshot restore` writes, and reads the members of the new cluster from it.

That WAL has one entry for each member, followed by a snapshot record. etcd appends to the WAL before it changes its
database, so an unchanged WAL proves that the restored database is unused.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from attrs import frozen

from coord.config.etcd.data_directory import GUARD_NAME
from coord.errors import DecodeError
from coord.etcd.encoding.protobuf import read
from coord.limits import MIB

FIRST_SEGMENT: Final = "0000000000000000-0000000000000000.wal"
_METADATA = 1
_ENTRY = 2
_SNAPSHOT = 5
_CONF_CHANGE: Final = 1


@frozen
class RestoredLog:
    """The cluster settings that were given to `etcdutl snapshot restore`, as recorded in the WAL that it wrote."""

    cluster_id: int
    """etcd derives this id from the initial cluster token and the members' peer URLs."""
    name: str
    members: tuple[tuple[str, tuple[str, ...]], ...]
    """The name and the peer URLs of each member."""


def segments_in(directory: Path) -> list[str]:
    """Return the file names of etcd's WAL segments in `directory`. Raises `OSError`."""
    if not directory.is_dir():
        return []
    return [one.name for one in directory.iterdir() if one.suffix == ".wal" and one.name != GUARD_NAME]


def read_restored_log(directory: Path) -> RestoredLog | None:
    """Read the cluster settings from a freshly restored etcd WAL. Raises `OSError`.

    Return None if the WAL was not written by a restore, or if etcd has used it since.
    """
    if segments_in(directory) != [FIRST_SEGMENT]:
        return None
    with (directory / FIRST_SEGMENT).open("rb") as file:
        start = file.read(MIB)
    try:
        return _parse(start)
    except DecodeError, ValueError, KeyError, TypeError:
        return None


def _parse(data: bytes) -> RestoredLog | None:
    own = cluster_id = snapshot_index = 0
    members: dict[int, tuple[str, tuple[str, ...]]] = {}
    for record in _records(data):
        kind, _, content = read("WalRecord", record)
        if kind == _METADATA:
            own, cluster_id = read("WalMetadata", content)
        elif kind == _SNAPSHOT:
            (snapshot_index,) = read("WalSnapshot", content)
        elif kind == _ENTRY:
            entry_kind, term, _, change = read("RaftEntry", content)
            if (entry_kind, term) != (_CONF_CHANGE, 1):
                return None
            member = json.loads(read("RaftConfChange", change)[3])
            members[member["id"]] = str(member["name"]), tuple(map(str, member["peerURLs"]))
    if snapshot_index != len(members):
        return None
    return RestoredLog(cluster_id, members[own][0], tuple(sorted(members.values())))


def _records(data: bytes) -> Iterator[bytes]:
    """Yield the records of a WAL segment, up to the zeros that fill its rest.

    Each record is preceded by its size, and padded to a multiple of 8 bytes.
    """
    at = 0
    while size := int.from_bytes(data[at : at + 7], "little"):
        if at + 8 + size > len(data):
            raise DecodeError("a record in etcd's WAL is truncated")
        yield data[at + 8 : at + 8 + size]
        at += 8 + size + -size % 8
