"""Writes log lines to a file descriptor without blocking the node, even if the reader is slow, stuck or gone."""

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
from coord.system.linux_calls import write_without_waiting

_CHUNK_BYTES: Final = 4096
"""A pipe that polls as writable accepts this many bytes without blocking (PIPE_BUF)."""
_NEWLINE: Final = ord("\n")
_FILE_WAIT_S: Final = 0.05
"""How long a log call waits for its write to a file to finish. On a healthy disk, a line is therefore in the file
before the client gets the response that the line records."""


class Output(Protocol):
    """A destination for log lines. It takes whole lines without a trailing newline, and never blocks for long."""

    dropped: int
    """How many lines were dropped since the caller last reset this counter to 0."""

    @property
    def is_nearly_full(self) -> bool:
        """True if the backlog of unwritten lines is so large that new lines may soon be dropped."""

    def write(self, line: bytes | str) -> None:
        """Write a line, now or later, or count it as dropped."""

    def pump(self, timeout_s: float = 0.0) -> bool:
        """Write as much of the backlog as the reader accepts, and return True if the backlog is now empty."""


class _FileWriter:
    """Writes to a file or terminal on a background thread, so that a blocked write cannot stall the node (S54).

    Polling cannot rule out such a write: a file polls as writable even while its disk stalls, and so does a terminal
    that has room for only one byte.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._chunks: SimpleQueue[bytearray] = SimpleQueue()
        self._results: SimpleQueue[int | OSError] = SimpleQueue()
        self._is_writing = False
        threading.Thread(target=self._run, name="coord-output", daemon=True).start()

    @disk_wait()
    def write(self, backlog: bytearray, timeout_s: float) -> int:
        """Write `backlog` on the thread, and return the number of bytes written, like `os.write`.

        Raises `BlockingIOError` on a timeout. The write then continues in the background, and a later call returns its
        result instead of starting a new write.
        """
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
    """Write like `os.write`, but with `RWF_NOWAIT` where the kernel supports it, so that the call cannot block.

    Polling first is not enough, because other processes can fill a shared pipe between the poll and the write.
    """
    try:
        return write_without_waiting(descriptor, bytes(chunk))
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
        """True if the last write stopped in the middle of a line."""
        self._file: _FileWriter | None = None
        # If no thread can be started, write directly instead. The node is going to exit in that case, but must still be
        # able to log why.
        with suppress(OSError, RuntimeError):
            if stat.S_ISREG(os.fstat(descriptor).st_mode) or os.isatty(descriptor):
                self._file = _FileWriter(descriptor)

    @property
    def is_nearly_full(self) -> bool:
        """True if the backlog of unwritten lines has reached more than half of its limit."""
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
            # The rest of a partly written line was lost. Terminate that line, so that the new one is not appended to
            # it.
            self._backlog += b"\n"
        self._backlog += data
        self._backlog += b"\n"
        self.pump()

    def pump(self, timeout_s: float = 0.0) -> bool:
        """Write as much of the backlog as the reader accepts, and return True if the backlog is now empty.

        This waits up to `timeout_s` for each chunk. A timeout above 0 is meant for the final flush at process exit.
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
        """Return True, because an in-memory output never has a backlog."""
        return True
