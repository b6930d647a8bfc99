"""Finds the event loop that runs in this thread."""

from __future__ import annotations

import copyreg
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from coord.runtime.loop import Loop


class _ThisThread(threading.local):
    """What runs in this thread."""

    loop: Loop | None = None


_this_thread: Final = _ThisThread()


@contextmanager
def serving(loop: Loop) -> Iterator[None]:
    """Make `loop` the event loop of this thread."""
    before, _this_thread.loop = _this_thread.loop, loop
    try:
        yield
    finally:
        _this_thread.loop = before


def current_loop() -> Loop:
    """Return the running event loop. Raises `RuntimeError` if there is none."""
    if _this_thread.loop is not None:
        return _this_thread.loop
    # Trio and asyncio are loaded only by programs that run on them.
    if (trio := sys.modules.get("trio")) is not None and trio.lowlevel.in_trio_run():
        from coord.runtime.on_trio import TRIO

        return TRIO
    from coord.runtime.on_asyncio.loop import current

    return current()


# The copy of an object that holds a loop uses the loop that runs where it is made.
copyreg.pickle(Loop, lambda _: (current_loop, ()))
