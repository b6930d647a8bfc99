"""Cluster versions that this release does not set: the next one, which is invented, and those of old logs."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final
from unittest.mock import patch

import trio

from coord import __version__
from coord.node.node import Node
from coord.protocol.entries import encode_version
from coord.protocol.features import NEWEST, RELEASES
from coord.protocol.peer.release import Release

NEXT: Final = NEWEST + 1
"""An invented cluster version without new formats. It gives a cluster something to lower, and members to refuse."""
NEWER: Final = Release(__version__, NEXT)
OLDER: Final = Release("2.0.0", NEWEST)
_READERS: Final = ("store.data_directory", "store.offline.replay", "store.snapshot.contents")


@contextmanager
def invented_version() -> Iterator[None]:
    """Pretend that this release is the first to know the version `NEXT`. Its members must be given `NEWER`."""
    with ExitStack() as patches:
        patches.enter_context(patch.dict(RELEASES, {NEXT: __version__.rpartition(".")[0]}))
        for module in _READERS:
            patches.enter_context(patch(f"coord.{module}.NEWEST", NEXT))
        yield


def propose_old_version(leader: Node, version: int) -> None:
    """Propose a version below `OLDEST_PEER`, as the logs of 1.0 and earlier releases have it."""
    leader.leadership.propose(encode_version(version, 0))


async def set_old_version(leader: Node, version: int) -> None:
    """Propose such a version, and wait until the leader has applied it."""
    propose_old_version(leader, version)
    with trio.fail_after(10):
        while leader.machine.version != version:  # noqa: ASYNC110  # virtual time
            await trio.sleep(0.005)
