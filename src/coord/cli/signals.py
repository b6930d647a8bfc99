"""Signal handling for commands that must clean up when they are stopped, such as `lock`, and the flag `--ttl`."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Final

from coord.cli.flags import Flag, Parsed, seconds_value
from coord.command_base.errors import CommandError, bad_arguments
from coord.system.signal_wakeup import waking_main_thread

TTL: Final = Flag(
    "ttl",
    "TTL of this command's lease, such as 30, 30s or 5m. If the command crashes, whatever it holds is released after "
    "this time.",
    10,
    seconds_value,
    "SECONDS",
)
_ENDING: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Interrupted(BaseException):
    """Raised on SIGINT, SIGTERM or SIGHUP. It is a `BaseException`, so that `except Exception` cannot swallow it."""

    def __init__(self, number: int) -> None:
        self.number = number


@contextmanager
def interruptible() -> Iterator[None]:
    """Raise `Interrupted` at the first signal that asks this process to end, and ignore later signals.

    Later signals must not interrupt the cleanup, which is quick anyway. If it were left half done, other clients would
    have to wait for this process's lease to expire.
    """
    is_ending = False

    def interrupt(number: int, frame: FrameType | None) -> None:
        nonlocal is_ending
        if not is_ending:
            is_ending = True
            raise Interrupted(number)

    before = {number: signal.getsignal(number) for number in _ENDING}
    handled = [number for number, handler in before.items() if handler is not signal.SIG_IGN]
    for number in handled:
        signal.signal(number, interrupt)
    # A container's first process is the parent of all orphans there, and would collect them as zombies. With SIGCHLD
    # ignored, the kernel reaps them. Nothing here needs the exit status of a child.
    before[signal.SIGCHLD] = signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    try:
        with waking_main_thread():
            yield
    finally:
        for number in (*handled, signal.SIGCHLD):
            signal.signal(number, before[number])


def interrupted_waiting() -> CommandError:
    """Return etcdctl's error for a command that was interrupted before it held anything."""
    return CommandError("context canceled", hint="interrupted while waiting")


def ttl_of(line: Parsed) -> int:
    """Return the value of `--ttl` in seconds. Raises `CommandError` if it is less than 1."""
    ttl_s = line.number("ttl")
    if ttl_s < 1:
        raise bad_arguments(f"invalid TTL of {ttl_s} seconds", "--ttl must be at least 1 second")
    return ttl_s
