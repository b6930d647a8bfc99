"""Saves what the data directory records about the other members, using a worker thread.

S48: this has to be saved whenever a member dies or starts. On the event loop, the two syncs that it takes would delay
every lease renewal if the disk is slow.
"""

from __future__ import annotations

import trio
from attrs import define, field

from coord.errors import DiskFullError
from coord.node.core.context import Part


@define(eq=False, repr=False)
class DirectoryWriter(Part):
    """Saves the data directory's records of other members, one write at a time.

    Changes that are made during a write go into the next write.
    """

    _is_writing: bool = False
    _ended: trio.Event = field(factory=trio.Event)
    _error: BaseException | None = None

    def write(self) -> None:
        """Start saving the data directory's unsaved changes, unless there are none or a write is under way."""
        directory = self.env.directory
        if not self._is_writing and not directory.is_saved:
            self._is_writing = True
            self.env.directory_worker.submit(directory.write_unsaved, self._done)

    async def wait_for_peer(self, member: int) -> None:
        """Wait until the boot id of `member` is saved in the data directory. Raises `DiskFullError`."""
        while not self.env.directory.has_saved(member):
            self.write()
            await self._ended.wait()
            if isinstance(self._error, DiskFullError):
                raise DiskFullError(*self._error.args)

    def turn(self) -> bool:
        """Stop the node by raising the error of a failed write, unless the disk was merely full (law 7)."""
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
            # S16: a full disk does not stop the node. The unsaved changes are written together with the next change.
            self.log("node.past.unwritten", error=error)
