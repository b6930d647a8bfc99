"""Keeps a node out of a data directory of etcd, and says how to move the data."""

from __future__ import annotations

import os
import shlex
from itertools import count
from pathlib import Path

from coord.config.serve import ServeConfig


def how_to_move(config: ServeConfig) -> list[str]:
    """Return the lines that say how to move etcd's data out of `--data-dir`; none if there is no such data."""
    path = Path(config.data_dir).absolute()
    member = path / "member"
    # These do not raise if the directory belongs to another user. The node then says so.
    if os.path.lexists(path / "identity") or not any(os.path.lexists(member / name) for name in ("snap", "wal")):
        return []
    names = (f"{path.name}.member{f'.{number}' if number else ''}" for number in count())
    kept = next(place for name in names if not os.path.lexists(place := path.parent / name))
    move = shlex.join(("mv", str(member), str(kept)))
    # With --wal-dir, etcd's log may be beside `member`. The restore takes no directory that holds it.
    for log in sorted({file.parent for file in path.glob("*/*.wal")}):
        move += f" && {shlex.join(('mv', str(log), str(kept)))}"
    advertised = ",".join(url.given or str(url) for url in config.initial_advertise_peer_urls)
    cluster = ",".join(f"{name}={url.given or url}" for name, urls in config.initial_cluster for url in urls)
    restore = [
        *("coord", "snapshot", "restore", str(kept / "snap" / "db"), "--skip-hash-check", f"--data-dir={path}"),
        f"--name={config.name}",
        f"--initial-advertise-peer-urls={advertised}",
        f"--initial-cluster={cluster}",
        f"--initial-cluster-token={config.initial_cluster_token}",
    ]
    return [
        f"{path} holds the data of etcd. coord has another format, and has changed nothing there.",
        "To move the data, stop the programs that write, and then all members of etcd. Its file is whole only after a "
        "clean stop: after a crash, start and stop etcd once more.",
        "Move files of your own, such as certificates or backups, out of that directory.",
        "Keep coord from being started meanwhile, and run on one member, best the last leader:",
        f"  {move}",
        f"  {shlex.join(restore)}",
        "--initial-cluster must name all members, in this command and in the settings of each. Start this member. When "
        "it is ready, run only the first command on the others, and start them.",
    ]
