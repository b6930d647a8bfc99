"""The files through which `coord recover --resume` talks to the node of a cluster that has stopped serving (S49).

Only the node has the certificates and keys that are needed to ask the other members. So the command writes a request
file into the data directory, and the node writes an answer file if it refuses. Each file has only one writer.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from attrs import frozen

from coord.disk import Disk, remove_if_there
from coord.errors import DataDirError, DiskError
from coord.store.data_directory import (
    LINEAGE_NAME,
    RESUME_ANSWER_NAME,
    RESUME_NAME,
    DataDirectory,
    read_data_directory,
    read_items,
    read_lineage,
    write_items,
)

_FORMAT: Final = 1


@frozen
class ResumeRequest:
    """A request to the node to resume its stopped cluster.

    It is valid only for the start of the node that `boot` names. So a request that a killed command has left behind
    cannot resume the cluster after a restart.
    """

    nonce: int
    boot: int
    is_forced: bool


def stopped_cluster(disk: Disk, path: Path) -> int:
    """Return the id of the cluster in this data directory, which must have stopped serving in favour of another.

    Raises `DataDirError` if the cluster has not stopped.
    """
    read_data_directory(disk, path)
    if stopped := read_lineage(disk, path / LINEAGE_NAME).stopped:
        return stopped
    raise DataDirError(
        f"there is nothing to resume, because the cluster in {path} has not stopped in favour of another cluster: run "
        "this on a node that logs node.cluster.stopped"
    )


@contextmanager
def requesting(disk: Disk, path: Path, nonce: int, *, is_forced: bool = False) -> Iterator[Callable[[], str]]:
    """Keep a request to resume the cluster in the data directory for the duration of the block. Raises `DiskError`.

    Yields a function that returns the node's reason for refusing, or an empty string if it has not refused. Success
    shows in the file `lineage` instead.
    """

    def answer() -> str:
        items = read_items(disk, path / RESUME_ANSWER_NAME, _FORMAT)
        return str(items[1]) if items and items[0] == nonce else ""

    identity, _ = read_data_directory(disk, path)
    try:
        write_items(disk, path / RESUME_NAME, [_FORMAT, nonce, identity.boot, is_forced])
        yield answer
    finally:
        remove_if_there(disk, path / RESUME_NAME)
        remove_if_there(disk, path / RESUME_ANSWER_NAME)


def read_request(directory: DataDirectory) -> ResumeRequest | None:
    """Return the pending request to resume the cluster, or None if there is none for the node's current start."""
    # Ignore a request file that cannot be read yet. If root runs an earlier release's command, that hands the file to
    # the node's user only after it has written it.
    with suppress(DiskError):
        items = read_items(directory.disk, directory.path / RESUME_NAME, _FORMAT)
        if items and (request := ResumeRequest(*items[:3])).boot == directory.identity.boot:
            return request
    return None


def write_answer(directory: DataDirectory, request: ResumeRequest, refusal: str) -> None:
    """Write the answer file that refuses a resume request.

    Disk errors are ignored. If the disk is full, the command times out and reports that no answer came.
    """
    with suppress(DiskError):
        write_items(directory.disk, directory.path / RESUME_ANSWER_NAME, [_FORMAT, request.nonce, refusal])
