"""Determines from /etc/fstab and /proc/self/mountinfo whether the disk of a directory is mounted. Pure."""

from __future__ import annotations

import re
from pathlib import PurePath
from typing import NamedTuple


class _Mount(NamedTuple):
    device: str
    root: PurePath
    """The directory within the device's file system that is mounted at `point`."""
    point: PurePath


def missing_mount(path: PurePath, fstab: str, mountinfo: str) -> PurePath | None:
    """Return a mount point at or above `path` that fstab mounts at boot, but that has no disk mounted now."""
    mounts = [_Mount(row[2], PurePath(row[3]), PurePath(row[4])) for row in _rows(mountinfo, 5)]
    if not mounts:
        return None
    for source, target, _, options, *_ in _rows(fstab, 4):
        point = PurePath(target)
        if target in ("/", source) or "noauto" in options.split(",") or not path.is_relative_to(point):
            continue
        # A nested btrfs subvolume that is mounted at its own path looks like a directory bind-mounted onto itself, but
        # is a real mount. So skip that check for subvolumes.
        if all("subvol" not in options and _is_bound_to_itself(one, mounts) for one in mounts if one.point == point):
            return point
    return None


def _is_bound_to_itself(mount: _Mount, mounts: list[_Mount]) -> bool:
    """Return whether `mount` is merely a directory that is bind-mounted onto itself.

    systemd's `ReadWritePaths=` and `StateDirectory=` create such mounts, which make a mount point look as if its disk
    were mounted.
    """
    return any(
        above.device == mount.device and above.root / mount.point.relative_to(above.point) == mount.root
        for above in mounts
        if above.point in mount.point.parents
    )


def _rows(table: str, columns_min: int) -> list[list[str]]:
    rows = [line.split() for line in table.splitlines() if not line.lstrip().startswith("#")]
    return [[_unescape(word) for word in row] for row in rows if len(row) >= columns_min]


def _unescape(word: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda octal: chr(int(octal[1], 8)), word)
