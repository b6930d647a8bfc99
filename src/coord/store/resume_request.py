"""How `coord recover --resume` talks to the stopped node of a data directory (S49).

Only the node has the certificates and keys with which it can ask the other members. So the command leaves a request,
and the node its refusal. Each file has one writer.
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
    """It counts only for one `boot` of the node, so that the request of a killed command resumes nothing later."""

    nonce: int
    boot: int
    is_forced: bool


def stopped_cluster(disk: Disk, path: Path) -> int:
    """Return the stopped cluster of a data directory. Raises `DataDirError` if it has not stopped."""
    read_data_directory(disk, path)
    if stopped := read_lineage(disk, path / LINEAGE_NAME).stopped:
        return stopped
    raise DataDirError(
        f"the cluster of {path} has not stopped for another one: run this where node.cluster.stopped is logged"
    )


@contextmanager
def requesting(disk: Disk, path: Path, nonce: int, *, is_forced: bool = False) -> Iterator[Callable[[], str]]:
    """Ask the node to resume, until the block ends. Raises `DiskError`.

    Yields a function that returns why the node refuses, or an empty text. The file `lineage` shows a success.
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
    """Return the request to this boot of the node, if there is one."""
    with suppress(DiskError):  # the file is root's for a moment
        items = read_items(directory.disk, directory.path / RESUME_NAME, _FORMAT)
        if items and (request := ResumeRequest(*items[:3])).boot == directory.identity.boot:
            return request
    return None


def write_answer(directory: DataDirectory, request: ResumeRequest, refusal: str) -> None:
    """Refuse a request. If the disk is full, the command says that no answer came."""
    with suppress(DiskError):
        write_items(directory.disk, directory.path / RESUME_ANSWER_NAME, [_FORMAT, request.nonce, refusal])
