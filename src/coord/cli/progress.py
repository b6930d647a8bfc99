"""Shows the current phase of long work in one line on stderr, if that is a terminal.

A thread draws the line, so that it also appears while the work is blocked. rich only renders the bar. Its live display
would hide the cursor, which stays hidden after a kill or Ctrl-Z, and would rewrap the data that a command prints.
"""

from __future__ import annotations

import io
import math
import os
import select
import signal
import sys
import termios
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Final

from coord.cli import stdio
from coord.cli.terminal import can_redraw
from coord.command_base.progress import BYTES, Phase, current_phase, end_phase
from coord.text.sizes import human_bytes

type _Bar = Callable[[float, int], str]
"""Given the share that is done and a width, returns a bar of exactly that width."""

_DELAY_S: Final = 0.4
"""Shorter work shows nothing. Together with the start of the process, this stays below a second."""
_REDRAW_S: Final = 0.1
_RATE_S: Final = 2.0
_COLUMNS_DEFAULT: Final = 80
_SPARE_COLUMNS: Final = 3
"""Room for the cursor and an echoed ^C. A line that has wrapped cannot be erased."""
_BAR_COLUMNS_MIN: Final = 10
_BAR_COLUMNS_MAX: Final = 40
_FIGURES_COLUMNS: Final = 44
"""The bar leaves this much room for the figures, so that its width does not change with each digit."""


@contextmanager
def showing_progress(name: str, *, prints_text: bool = True) -> Iterator[None]:
    """Begin the phase `name`, and show it and all later phases until the block ends. Blocks may be nested.

    Clear `prints_text` if stdout gets binary data, which no pipeline passes on to a terminal.
    """
    Phase(name).begin()
    with ExitStack() as stack:
        if stdio.status_line is None and sys.stderr.isatty():
            stack.callback(end_phase)
            stack.enter_context(_Line(_load_bar(), prints_text).shown())
        yield


def _load_bar() -> _Bar | None:
    # Import here and now. `catch_up` would run a lazy import in scripts too. The drawing thread would take seconds for
    # it, because busy work keeps the GIL for 5 ms after each access to a file.
    try:
        from rich.console import Console
        from rich.progress_bar import ProgressBar
        from rich.segment import Segments
    except ImportError:
        return None  # a restore must not fail for want of a bar
    # The console gets a file of its own, because it writes to that even while it captures. The encoding decides on the
    # characters of the bar.
    unused = io.TextIOWrapper(io.BytesIO(), sys.stderr.encoding)
    console = Console(file=unused, color_system="standard" if can_redraw(sys.stderr) else None)

    def bar(share: float, width: int) -> str:
        drawn = ProgressBar(1, share, style="bright_black", complete_style="cyan", finished_style="cyan")
        # Without colours, rich leaves out the part that is not done. This pads it.
        (row,) = console.render_lines(drawn, console.options.update_dimensions(width, 1))
        with console.capture() as captured:
            console.print(Segments(row), end="", crop=False)
        return captured.get()

    bar(0.5, _BAR_COLUMNS_MIN)  # rich imports more at its first use
    return bar


def text_of(phase: Phase, now_s: float, columns: int, bar: _Bar | None) -> str:
    """Return the line for `phase`, in at most `columns`. A narrow terminal loses the bar first, and then the count."""
    done, total, spent_s = phase.done, phase.total, now_s - phase.began_s
    amount: Callable[[int], str] = human_bytes if phase.unit == BYTES else str
    unit = "" if phase.unit == BYTES else f" {phase.unit}"
    if not total:
        count = f"{amount(done)}{unit}" if done else ""
        return "  ".join(filter(None, [phase.name, count, _duration(spent_s)]))[:columns]
    done = min(done, total)  # a total can be an estimate
    count = f"{amount(done)} of {amount(total)}{unit}" if phase.unit else ""
    # The first few items mostly measure the start of the phase, and would promise minutes for the work of seconds.
    has_rate = 100 * done >= total or spent_s >= _RATE_S
    left = f"{_duration(spent_s * (total - done) / done)} left" if has_rate and 0 < done < total else ""
    share = f"{100 * done // total:3}%"
    figures = "  ".join(filter(None, [share, count, left]))
    room = columns - len(phase.name) - 3
    width = min(room - max(len(figures), _FIGURES_COLUMNS), _BAR_COLUMNS_MAX)
    if bar is not None and width >= _BAR_COLUMNS_MIN:
        return f"{phase.name}  {bar(done / total, width)} {figures}"
    return f"{phase.name}  {figures if len(figures) <= room else f'{share}  {left}'}"[:columns]


def _duration(seconds: float) -> str:
    minutes, rest = divmod(math.ceil(seconds), 60)
    if minutes >= 60:
        return f"{minutes // 60} h {minutes % 60} min"
    return f"{minutes} min {rest} s" if minutes else f"{rest} s"


class _Line:
    """The line on the terminal. It gives way to everything else that the command writes or reads there."""

    def __init__(self, bar: _Bar | None, prints_text: bool) -> None:
        self._bar = bar
        self._prints_text = prints_text
        self._lock = threading.RLock()  # the handler of SIGTERM may interrupt its holder
        self._ended = threading.Event()
        self._shown = ""
        self._due_s = time.monotonic() + _DELAY_S
        self._is_within_line = False
        """True while the command's own output has left the cursor after text, which drawing would erase."""

    @contextmanager
    def shown(self) -> Iterator[None]:
        """Draw the line during the block, and then erase it."""
        with ExitStack() as stack:
            stack.callback(setattr, stdio, "status_line", None)
            stdio.status_line = self
            is_main = threading.current_thread() is threading.main_thread()
            if is_main and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
                signal.signal(signal.SIGTERM, self._terminate)
                stack.callback(self._release_sigterm)
            stack.callback(self._end)
            with suppress(RuntimeError):  # the limit on threads is reached
                threading.Thread(target=self._run, name="progress", daemon=True).start()
            yield

    def write(self, number: int, data: memoryview) -> int:
        """Do `os.write`, after making room for the data if it goes to the terminal."""
        if not os.isatty(number):
            if self._prints_text and _is_relayed():
                self._end()  # nobody knows when the other program will print the data
            return os.write(number, data)
        with self._lock:
            self._show("")
            count = os.write(number, data)
            self._is_within_line = bytes(data[count - 1 : count]) != b"\n"
            return count

    @contextmanager
    def asking(self) -> Iterator[None]:
        """Stay away while the block reads a line that the user types."""
        with self._lock:
            self._show("")
            try:
                yield
            finally:
                self._is_within_line = False
                self._due_s = time.monotonic() + _DELAY_S

    def _release_sigterm(self) -> None:
        # `coord recover --dir` has installed a handler of its own by the time that it ends the line.
        if signal.getsignal(signal.SIGTERM) == self._terminate:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)

    def _terminate(self, number: int, _: object) -> None:
        self._end()
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)

    def _end(self) -> None:
        self._ended.set()
        with self._lock:
            self._show("")

    def _run(self) -> None:
        # A signal that this thread took would not wake the main thread. And with SIGTTOU blocked, a frame cannot stop a
        # job that has just been sent to the background.
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        with suppress(OSError):  # the terminal has hung up
            while not self._ended.wait(_REDRAW_S):
                with self._lock:
                    self._draw(time.monotonic())

    def _draw(self, now_s: float) -> None:
        if (phase := current_phase()) is None:
            self._show("")
            self._due_s = now_s + _DELAY_S
        elif now_s >= self._due_s and not self._is_within_line and not self._ended.is_set():
            columns = (os.get_terminal_size(2).columns or _COLUMNS_DEFAULT) - _SPARE_COLUMNS
            self._show(text_of(phase, now_s, columns, self._bar))

    def _show(self, text: str) -> None:
        if text == self._shown:
            return
        if not _is_terminal_ours():
            self._shown = ""  # the cursor's line is somebody else's now, and must not be erased
            return
        # Overwrite first and erase the rest afterwards, which does not flicker.
        frame = f"\r{text}\x1b[K" if can_redraw(sys.stderr) else f"\r{'':{len(self._shown)}}\r{text}"
        self._shown = text
        with suppress(OSError):
            if select.select([], [2], [], stdio.MESSAGE_WAIT_S)[1]:
                os.write(2, frame.encode(sys.stderr.encoding, "replace"))


def _is_terminal_ours() -> bool:
    """Return False in a background job, and while another program asks for a password, as in `ssh … | coord`."""
    with suppress(OSError):  # a terminal that does not control this process has no foreground to tell
        if os.tcgetpgrp(2) != os.getpgrp():
            return False
    with suppress(termios.error):
        modes: int = termios.tcgetattr(2)[3]
        return modes & (termios.ICANON | termios.ECHO) != termios.ICANON
    return False


@cache
def _is_relayed() -> bool:
    """Return whether stdout is a pipeline that ends on this terminal, as in `coord export | jq`. This needs Linux."""
    outputs: dict[Path, Path] = {}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if os.getpgid(int(process.name)) == os.getpgrp():
                outputs[(process / "fd/0").readlink()] = (process / "fd/1").readlink()
    with suppress(OSError):
        place = Path("/proc/self/fd/1").readlink()
        while place.name.startswith("pipe:") and place in outputs:
            place = outputs.pop(place)
        return place == Path("/proc/self/fd/2").readlink()
    return False
