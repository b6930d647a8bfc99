"""The terminal interface of `coord dev`: scrolling output above a status line, and single key presses as input.

Without a terminal, it only writes plain lines.
"""

from __future__ import annotations

import os
import sys
import termios
import tty
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from typing import Final

import trio

from coord.observe.output import DescriptorOutput

_CLEAR_LINE: Final = "\r\x1b[K"
_KEYS_AT_ONCE: Final = 64
_POLL_S: Final = 0.25
"""Without a terminal, buffered output is flushed this often. The interval only affects the display, and is too short
for a person to mind."""
_FLUSH_TIMEOUT_S: Final = 1.0
"""At exit, wait at most this long to flush buffered output, so that a stalled reader cannot block the exit."""
COLUMNS_DEFAULT: Final = 80
"""The width that is assumed if the terminal reports a width of 0."""


class Screen:
    """Writes the output of `coord dev` and reads its key presses.

    `status` returns the status line at the bottom, given the width in columns and whether to use colour. Without a
    terminal, there is no status line, no keys are read, and each line is simply written out.
    """

    def __init__(self, status: Callable[[int, bool], str]) -> None:
        self.is_terminal = sys.stdout.isatty() and sys.stdin.isatty()
        self.is_colored = self.is_terminal and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"
        self._status = status
        self._shown = ""
        self._lines = DescriptorOutput(sys.stdout.fileno())
        """The output used when there is no terminal. It does not block, because a slow reader would otherwise stall
        this process, which also relays the traffic between the nodes."""

    def write_line(self, text: str) -> None:
        """Write one or more lines of output above the status line."""
        if not self.is_terminal:
            self._lines.write(text)
            return
        sys.stdout.write(f"{_CLEAR_LINE}{text}\n{self._shown}")
        sys.stdout.flush()

    def refresh(self) -> None:
        """Redraw the status line, if it has changed."""
        if not self.is_terminal:
            return
        status = self._status(os.get_terminal_size(sys.stdout.fileno()).columns or COLUMNS_DEFAULT, self.is_colored)
        if status != self._shown:
            self._shown = status
            sys.stdout.write(_CLEAR_LINE + status)
            sys.stdout.flush()

    @contextmanager
    def cbreak_mode(self) -> Iterator[None]:
        """Make the terminal deliver each key at once, without echo, during the block. Ctrl-C still interrupts."""
        if not self.is_terminal:
            yield
            self._lines.pump(_FLUSH_TIMEOUT_S)
            return
        before = termios.tcgetattr(sys.stdin)
        tty.setcbreak(sys.stdin)
        try:
            yield
        finally:
            termios.tcsetattr(sys.stdin, termios.TCSADRAIN, before)
            sys.stdout.write(_CLEAR_LINE)
            sys.stdout.flush()

    async def keys(self) -> AsyncIterator[str]:
        """Yield each key press until the terminal closes.

        Without a terminal, yield nothing, but keep flushing the output, and return once its reader has closed the pipe.
        """
        if not self.is_terminal:
            while self._lines.has_reader:
                self._lines.pump()
                await trio.sleep(_POLL_S)
            return
        descriptor = sys.stdin.fileno()
        while True:
            await trio.lowlevel.wait_readable(descriptor)
            data = os.read(descriptor, _KEYS_AT_ONCE)
            if not data:
                return
            for key in data.decode("utf-8", "replace"):
                yield key
