"""The terminal of `coord dev`: scrolling lines above a status line, and single keys. Plain lines without one."""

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
"""A person does not notice this delay. It only paces the screen."""
_FLUSH_TIMEOUT_S: Final = 1.0
"""A terminal that takes no output must not keep the command from ending."""
COLUMNS_DEFAULT: Final = 80
"""Of a terminal that does not know how wide it is."""


class Screen:
    """Standard output and input.

    `status` gives the line at the bottom for a width in columns. Without a terminal there is neither such a line nor a
    key, and each line is written as it comes.
    """

    def __init__(self, status: Callable[[int, bool], str]) -> None:
        self.is_terminal = sys.stdout.isatty() and sys.stdin.isatty()
        self.is_colored = self.is_terminal and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"
        self._status = status
        self._shown = ""
        self._lines = DescriptorOutput(sys.stdout.fileno())
        """Without a terminal: a reader that is slow must not hold up the links between the nodes."""

    def write_line(self, text: str) -> None:
        """Write one line or several, above the status."""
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
        """Yield each key until the terminal closes. Without one, yield none, and end when the reader has gone."""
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
