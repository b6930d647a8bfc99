"""A backup that is produced fragment by fragment as a client requests it, and so takes no space on the node's disk."""

from __future__ import annotations

from collections.abc import Generator

from attrs import define, field

from coord.limits import BACKUP_FRAGMENT_BYTES
from coord.store.engine import Engine
from coord.store.snapshot.file import Pause, SnapshotEncoder, SnapshotHead


@define(eq=False)
class BackupStream:
    """Produces a snapshot file in fragments. It has the data that is committed at the first call of `advance`.

    `advance` and `close` block, so a worker thread calls them. The event loop reads the fields between those calls.
    """

    _engine: Engine
    _pause: Pause
    offset: int = 0
    fragment: bytes = b""
    """The current fragment, which is the file's bytes from `offset` on."""
    size_bytes: int = 0
    """The size of the whole file. Until the last fragment, this is an estimate, which is always greater than `end`."""
    head: SnapshotHead | None = None
    """The snapshot's index, term, size and hash. It is None until the last fragment has been produced."""
    _fragments: Generator[bytes] = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._fragments = self._make()

    @property
    def end(self) -> int:
        """The offset of the next fragment."""
        return self.offset + len(self.fragment)

    def advance(self) -> None:
        """Make the next fragment. Raises `NodeError`."""
        self.offset, self.fragment = self.end, next(self._fragments)

    def close(self) -> None:
        """Release the view of the store."""
        self._fragments.close()

    def _make(self) -> Generator[bytes]:
        with self._engine.view() as view:
            encoder = SnapshotEncoder(view, self._pause, is_backup=True)
            for buffers in encoder.chunks():
                chunk = b"".join(buffers)
                if encoder.head is not None:
                    break
                guess = encoder.size_bytes * view.pair_count // max(1, encoder.pairs)
                self.size_bytes = max(guess if encoder.pairs else 0, encoder.size_bytes + 1)
                for at in range(0, len(chunk), BACKUP_FRAGMENT_BYTES):
                    yield chunk[at : at + BACKUP_FRAGMENT_BYTES]
        self.head = encoder.head
        self.size_bytes = encoder.size_bytes
        yield chunk
