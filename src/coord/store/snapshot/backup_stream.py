"""A backup that is made piece by piece, as a client asks for it. It takes no space on the node's disk."""

from __future__ import annotations

from collections.abc import Generator

from attrs import define, field

from coord.limits import BACKUP_FRAGMENT_BYTES
from coord.store.engine import Engine
from coord.store.snapshot.file import Pause, SnapshotEncoder, SnapshotHead


@define(eq=False)
class BackupStream:
    """The bytes of a snapshot file. It has the data that is committed at the first `advance`.

    `advance` and `close` block, so a worker calls them. The loop reads the fields in between.
    """

    _engine: Engine
    _rest: Pause
    offset: int = 0
    piece: bytes = b""
    """The bytes at `offset`."""
    size_bytes: int = 0
    """The size of the whole file. Before the last piece, it is an estimate that lies beyond `end`."""
    head: SnapshotHead | None = None
    """The facts about the file. They come with the last piece."""
    _pieces: Generator[bytes, None, None] = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._pieces = self._make()

    @property
    def end(self) -> int:
        """The offset of the next piece."""
        return self.offset + len(self.piece)

    def advance(self) -> None:
        """Make the next piece. Raises `NodeError`."""
        self.offset, self.piece = self.end, next(self._pieces)

    def close(self) -> None:
        """Let go of the store."""
        self._pieces.close()

    def _make(self) -> Generator[bytes, None, None]:
        with self._engine.view() as view:
            packing = SnapshotEncoder(view, self._rest, is_backup=True)
            for buffers in packing.chunks():
                chunk = b"".join(buffers)
                if packing.head is not None:
                    break
                guess = packing.size_bytes * view.pair_count // max(1, packing.pairs)
                self.size_bytes = max(guess if packing.pairs else 0, packing.size_bytes + 1)
                for at in range(0, len(chunk), BACKUP_FRAGMENT_BYTES):
                    yield chunk[at : at + BACKUP_FRAGMENT_BYTES]
        self.head, self.size_bytes = packing.head, packing.size_bytes
        yield chunk
