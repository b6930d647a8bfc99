"""Starts the threads that do a node's blocking work."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from coord.errors import NodeError
from coord.node.storage.worker import ThreadWorker


def start_workers(*, has_archive: bool) -> list[ThreadWorker]:
    """Start all worker threads up front, so that reaching a thread limit later does no harm. Raises `NodeError`."""
    names = [
        "log",
        "store",
        "prepare",
        "snapshot",
        "login",
        "backup",
        "directory",
        "authors",
        *(["archive"] if has_archive else []),
    ]
    with starting_threads():
        return [ThreadWorker(f"coord-{name}") for name in names]


@contextmanager
def starting_threads() -> Iterator[None]:
    """Raise `NodeError` with advice if the system refuses a thread that the block starts."""
    try:
        yield
    except RuntimeError as error:
        raise NodeError(f"{error}: raise the limit on threads (TasksMax= of a systemd unit, ulimit -u)") from error
