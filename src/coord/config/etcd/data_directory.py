"""Detects etcd's data in a data directory, and builds the instructions that tell the operator how to migrate it."""

from __future__ import annotations

import os
from collections.abc import Iterable
from itertools import count
from pathlib import Path
from typing import Final

from coord.config.serve import ServeConfig
from coord.text.shell import for_shell

MEMBER_DATA: Final = Path("member", "coord")
"""The subfolder in which `coord etcd` keeps its data in a new data directory. See `store/member_folder.py`."""
GUARD_NAME: Final = "coord.wal"
"""The name of the only file that coord itself puts into etcd's `member/wal` folder. It does not count as data of
etcd."""


def has_etcd_data(path: Path) -> bool:
    """Return whether a data directory has a database or a log of etcd. Raises `OSError` if `member` is unreadable."""
    # `lexists` returns False instead of raising if the whole directory belongs to another user. The node reports that
    # problem later, when it opens the directory.
    if not os.path.lexists(member := path / "member") or not member.is_dir():
        return False
    names = {one.name for one in member.iterdir()}
    return "snap" in names or ("wal" in names and any(one.name != GUARD_NAME for one in (member / "wal").iterdir()))


def how_to_choose(path: Path, own: Iterable[Path], other: Path) -> list[str]:
    """Return instructions for the operator about a data directory that holds two sets of data.

    `own` are the files that the node has served so far, and `other` is the data that has newly appeared beside them.
    """
    kept = str(_free_place(path, "replaced"))
    return [
        f"{path} contains coord's data, and a second set of data in {other.relative_to(path)}/. The node cannot tell "
        "which one to use.",
        "If you have restored a backup into this directory, move coord's previous data away on each member, and start "
        "again:",
        f"  {for_shell('mkdir', kept)} && {for_shell('mv', *own, kept)}",
        "To keep using coord's data instead, for example after this directory was copied, move the second set away:",
        f"  {for_shell('mv', other, _free_place(path, 'member'))}",
    ]


def _free_place(path: Path, suffix: str) -> Path:
    names = (f"{path.name}.{suffix}{f'.{number}' if number else ''}" for number in count())
    return next(place for name in names if not os.path.lexists(place := path.parent / name))


def how_to_move(config: ServeConfig) -> list[str]:
    """Return instructions for the operator on how to migrate the etcd data in `--data-dir` to coord's format."""
    path = Path(config.data_dir).absolute()
    member = path / "member"
    kept = _free_place(path, "member")
    # With --wal-dir, etcd's WAL may be in a folder next to `member`, instead of inside it.
    outer_logs = sorted({file.parent for file in path.glob("*/*.wal")})
    inner_logs = {file.parent for file in member.glob("wal/*") if file.name != GUARD_NAME}
    advertised = ",".join(url.given or str(url) for url in config.initial_advertise_peer_urls)
    cluster = ",".join(f"{name}={url.given or url}" for name, urls in config.initial_cluster for url in urls)
    restore = [
        *("coord", "snapshot", "restore", str(member / "snap" / "db"), "--skip-hash-check"),
        f"--data-dir={path / MEMBER_DATA}",
        f"--name={config.name}",
        f"--initial-advertise-peer-urls={advertised}",
        f"--initial-cluster={cluster}",
        f"--initial-cluster-token={config.initial_cluster_token}",
    ]
    # etcd's files keep the node from starting, so they are moved only after the restore has succeeded. A node that a
    # supervisor restarts meanwhile would otherwise find an empty directory, and create an empty cluster.
    of_etcd = member / "snap", *inner_logs, *outer_logs
    convert = for_shell(*restore), for_shell("mkdir", kept), for_shell("mv", *of_etcd, kept)
    # After the first command, `member` holds the converted data. So the second one must do nothing there, or the node
    # would start empty.
    clear = for_shell("test", "!", "-e", kept), *(for_shell("mv", folder, kept) for folder in (member, *outer_logs))
    return [
        f"{path} contains etcd's data, which must be migrated because coord uses a different format. Nothing was "
        "changed.",
        "To migrate the data, stop the programs that write, and then all etcd members. etcd's database file is "
        "complete only after a clean stop: after a crash, start and stop etcd once more.",
        "--initial-cluster must list all members, both in each member's settings and in the next command. Run that "
        "command on one member, preferably the last leader, and start that member:",
        f"  {' && '.join(convert)}",
        "When it is ready, run only this command on each other member, and start them:",
        f"  {' && '.join(clear)}",
    ]


def has_member(data_dir: str) -> bool:
    """Return whether a data directory already holds a member's data, of either coord or etcd."""
    # Any of these paths shows that a member has used the directory. They are tested with `lexists`, which returns False
    # instead of raising if the directory belongs to another user. The node reports that problem later, when it opens
    # the directory.
    signs = ("identity", MEMBER_DATA / "identity", "member/snap")
    return any(os.path.lexists(Path(data_dir, name)) for name in signs)
