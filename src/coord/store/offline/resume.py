"""The command's side of `coord recover --resume`, which resumes a cluster that stopped in favour of another.

The command only asks. The member's node makes the decision (`node/startup/stopped_member.py`).
"""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

from coord.disk import RealDisk, creating_for_owner
from coord.errors import DataDirError
from coord.store.data_directory import LINEAGE_NAME, LOCK_NAME, read_lineage
from coord.store.resume_request import requesting, stopped_cluster

ANSWER_TIMEOUT_S: Final = 60.0
_POLL_S: Final = 0.05


def resume_cluster(path: Path, nonce: int, *, is_forced: bool, home: Path | None = None) -> int:
    """Ask the node that runs on the data directory `path` to resume its stopped cluster, and wait until it has.

    `home` is the node's `--dir`, if any. Return the cluster's id. Raises `NodeError`.
    """
    disk = RealDisk()
    cluster_id = stopped_cluster(disk, path)
    if not _is_in_use(path, home):
        hint = (
            "start it and the other members of its cluster, and run this again. They will not serve clients until then"
        )
        raise DataDirError(f"nothing was changed, because the node that uses {path} is not running: {hint}")
    deadline = time.monotonic() + ANSWER_TIMEOUT_S
    with creating_for_owner(path, home), requesting(disk, path, nonce, is_forced=is_forced) as answer:
        # Wait until the `lineage` file no longer marks the cluster as stopped, instead of waiting for the node's
        # answer. The cluster may be resumed through another member meanwhile, and then this node never reads the
        # request.
        while read_lineage(disk, path / LINEAGE_NAME).stopped:
            if refusal := answer():
                raise DataDirError(f"nothing was changed, because {refusal}")
            if time.monotonic() >= deadline:
                hint = "check that it runs coord 0.6 or later, and that its disk is not full"
                raise DataDirError(f"nothing was changed, because the node that uses {path} did not respond: {hint}")
            time.sleep(_POLL_S)
    return cluster_id


def _is_in_use(path: Path, home: Path | None) -> bool:
    try:
        with creating_for_owner(path, home):
            RealDisk().lock(path / LOCK_NAME, "coord recover").release()
    except DataDirError:
        return True
    return False
