"""Finds values that are too large for releases before 0.3, which refuse a snapshot that contains one.

It scans a backup as it streams in, without storing it. A range request would miss the old versions in the history.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from attrs import define, field

from coord.cli.commands.backups.snapshot.download import fetch, reader_of
from coord.cli.commands.hosts.upgrade.plan import CLUSTER, Finding
from coord.cli.global_flags import Settings
from coord.codec import decode_trusted
from coord.limits import MIB, WRITE_BYTES_SAFE_FOR_0_2
from coord.store.layout import CHECKSUM_BYTES, RECORDS
from coord.store.snapshot.file import scan_snapshot

_NAMES_MAX: Final = 10
_KEY_BYTES_SHOWN: Final = 200


@define
class _LargeValues:
    """A `PairConsumer` that counts the oversized values in a snapshot, and describes the first few in `names`."""

    count: int = 0
    names: list[str] = field(factory=list)

    def put(self, name: str, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        for stored in values:
            if len(stored) <= WRITE_BYTES_SAFE_FOR_0_2:
                continue
            if name != RECORDS:
                self._add(f"a row of the internal table {name}")
                continue
            key, _, revision, _, _, value = decode_trusted(stored[CHECKSUM_BYTES:])
            if len(key) + len(value) > WRITE_BYTES_SAFE_FOR_0_2:
                self._add(f"{key[:_KEY_BYTES_SHOWN].decode(errors='backslashreplace')!r} at revision {revision}")

    def _add(self, name: str) -> None:
        self.count += 1
        if self.count <= _NAMES_MAX:
            self.names.append(name)


def find_large_values(settings: Settings, release: str) -> Finding | None:
    """Scan a backup of the cluster for values that are too large for the older `release`.

    Returns the problem and its remedy for the user, or None if there are no such values.
    """
    found = _LargeValues()
    scan_snapshot(reader_of(fetch(settings, serializable=False)), "the cluster's data", found)
    if not found.count:
        return None
    more = f" and {found.count - _NAMES_MAX} more" if found.count > _NAMES_MAX else ""
    problem = f"has values above {WRITE_BYTES_SAFE_FOR_0_2 // MIB} MiB, which are too large for coord {release}"
    remedy = (
        "save a backup, delete or shorten these values, then run 'coord compact --physical' with the newest revision"
    )
    return Finding(CLUSTER, f"{problem}: {', '.join(found.names)}{more}", remedy)
