"""Writes what the data directory remembers of the other members, on a thread.

S48: this is due whenever a member dies or starts. On the main loop, two slow syncs would hold up every renewal.
"""

from __future__ import annotations

import trio
from attrs import define, field

from coord.errors import DiskFullError
from coord.node.core.context import Part


@define(eq=False, repr=False)
class DirectoryWriter(Part):
    """Has one write at a time. What is learned meanwhile goes into the next."""

    _is_writing: bool = False
    _ended: trio.Event = field(factory=trio.Event)
    _error: BaseException | None = None

    def write(self) -> None:
        """Start to write what is not durable, if anything."""
        directory = self.env.directory
        if not self._is_writing and not directory.is_saved:
            self._is_writing = True
            self.env.directory_worker.submit(directory.write_unsaved, self._done)

    async def wait_for_peer(self, member: int) -> None:
        """Return when the identity of `member` is durable. Raises `DiskFullError`."""
        while not self.env.directory.has_saved(member):
            self.write()
            await self._ended.wait()
            if isinstance(self._error, DiskFullError):
                raise DiskFullError(*self._error.args)

    def turn(self) -> bool:
        """End the node if the disk has failed (law 7)."""
        if self._error is not None and not isinstance(self._error, DiskFullError):
            raise self._error
        return False

    def _done(self, error: BaseException | None) -> None:
        self._error = error
        if error is not None and not isinstance(error, DiskFullError):
            self.wake()
            return
        self._is_writing = False
        self._ended.set()
        self._ended = trio.Event()
        if error is None:
            self.write()
        else:
            # S16: a full disk does not end the node. This is written with the next thing that is learned.
            self.log("node.past.unwritten", error=error)
