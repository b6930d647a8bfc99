"""Where log lines go: a descriptor whose reader may be slow, stuck or gone."""

from __future__ import annotations

import errno
import os
import select
import stat
import threading
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Final, Protocol

from coord.limits import STDERR_BACKLOG_BYTES_MAX
from coord.observe.stalls import disk_wait

_CHUNK_BYTES: Final = 4096
"""A pipe that polls as writable takes this much at once (PIPE_BUF)."""
_NO_WAIT: Final[int] = getattr(os, "RWF_NOWAIT", 0)
_NEWLINE: Final = ord("\n")
_FILE_WAIT_S: Final = 0.05
"""How long the caller waits for a file. So on a working disk, a line is written before the answer that it records."""


class Output(Protocol):
    """Takes whole lines, without their ends, and never waits."""

    dropped: int
    """Lines lost since someone last set this to 0."""

    @property
    def is_nearly_full(self) -> bool:
        """True if so many lines wait that some will soon be dropped."""

    def write(self, line: bytes | str) -> None:
        """Write a line, now or later, or count it as dropped."""

    def pump(self, timeout_s: float = 0.0) -> bool:
        """Write what waits, as far as the reader takes it; True if nothing waits any more."""


class _FileWriter:
    """Writes on a thread (S54). A file polls as writable while its disk stalls, and a terminal with room for a byte."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._chunks: SimpleQueue[bytearray] = SimpleQueue()
        self._results: SimpleQueue[int | OSError] = SimpleQueue()
        self._is_writing = False
        threading.Thread(target=self._run, name="coord-output", daemon=True).start()

    @disk_wait()
    def write(self, backlog: bytearray, timeout_s: float) -> int:
        """Like `os.write`. After a `BlockingIOError` the write goes on, and a later call returns its result."""
        if not self._is_writing:
            self._is_writing = True
            self._chunks.put(backlog.copy())
            timeout_s = max(timeout_s, _FILE_WAIT_S)
        try:
            result = self._results.get(timeout=timeout_s)
        except Empty:
            raise BlockingIOError from None
        self._is_writing = False
        if isinstance(result, OSError):
            raise result
        return result

    def _run(self) -> None:
        while True:
            try:
                self._results.put(os.write(self._descriptor, self._chunks.get()))
            except OSError as error:
                self._results.put(error)


def _write_at_once(descriptor: int, chunk: bytearray) -> int:
    """Like `os.write`, but never wait where the kernel offers that. Others can fill a shared pipe after the poll."""
    if _NO_WAIT:
        try:
            return os.pwritev(descriptor, [chunk], -1, _NO_WAIT)
        except OSError as error:
            if error.errno not in (errno.EOPNOTSUPP, errno.ENOSYS, errno.EPERM):
                raise
    return os.write(descriptor, chunk)


class DescriptorOutput:
    """Lines to a file, pipe or terminal, never waiting for its reader.

    A journal that is stuck, or a terminal stopped by Ctrl-S, would hold up a blocking write forever, and
    with it the loop: the node would look alive and serve nobody. So the descriptor is polled before each
    write; lines that it does not take wait in memory, and beyond `STDERR_BACKLOG_BYTES_MAX` they are dropped and
    counted. (O_NONBLOCK would be simpler, but the flag belongs to the terminal that the shell shares.)
    """

    def __init__(self, descriptor: int, backlog_bytes_max: int = STDERR_BACKLOG_BYTES_MAX) -> None:
        self.dropped = 0
        self._descriptor = descriptor
        self._backlog = bytearray()
        self._backlog_bytes_max = backlog_bytes_max
        self._poll = select.poll()
        self._poll.register(descriptor, select.POLLOUT)
        self._is_within_line = False
        """The last that was written was a part of a line."""
        self._file: _FileWriter | None = None
        # A node that gets no threads ends, and must still be able to say so.
        with suppress(OSError, RuntimeError):
            if stat.S_ISREG(os.fstat(descriptor).st_mode) or os.isatty(descriptor):
                self._file = _FileWriter(descriptor)

    @property
    def is_nearly_full(self) -> bool:
        """See `Output`."""
        return len(self._backlog) > self._backlog_bytes_max // 2

    @property
    def has_reader(self) -> bool:
        """False once the other end of a pipe has gone."""
        return not any(event & (select.POLLERR | select.POLLHUP) for _, event in self._poll.poll(0))

    def write(self, line: bytes | str) -> None:
        """Write a line, now or later, or count it as dropped."""
        data = line.encode() if isinstance(line, str) else line
        if len(self._backlog) + len(data) >= self._backlog_bytes_max:
            self.pump()
        if len(self._backlog) + len(data) >= self._backlog_bytes_max:
            self.dropped += 1
            return
        if self._is_within_line and not self._backlog:
            # The rest of that line was lost.
            self._backlog += b"\n"
        self._backlog += data
        self._backlog += b"\n"
        self.pump()

    def pump(self, timeout_s: float = 0.0) -> bool:
        """Write what waits, as far as the reader takes it; True if nothing waits any more.

        The reader gets `timeout_s` for each chunk; more than 0 is for the end of the process.
        """
        while self._backlog:
            if not self._poll.poll(int(timeout_s * 1000)):
                return False
            try:
                if self._file is not None:
                    written = self._file.write(self._backlog, timeout_s)
                else:
                    written = _write_at_once(self._descriptor, self._backlog[:_CHUNK_BYTES])
            except BlockingIOError:
                return False
            except OSError:
                # The reader is gone, or the disk is full. A node does not end because nobody reads its log.
                self.dropped += self._backlog.count(b"\n") - self._backlog.startswith(b"\n")
                self._backlog.clear()
                return True
            self._is_within_line = self._backlog[written - 1] != _NEWLINE
            del self._backlog[:written]
        return True


class MemoryOutput:
    """Lines kept in a list, for tests."""

    is_nearly_full = False

    def __init__(self) -> None:
        self.dropped = 0
        self.lines: list[bytes] = []

    def write(self, line: bytes | str) -> None:
        """Keep the line."""
        self.lines.append(line.encode() if isinstance(line, str) else line)

    def pump(self, timeout_s: float = 0.0) -> bool:
        """Nothing ever waits here."""
        return True
