"""The clocks of the client's own timers and deadlines, which stay real in a test that uses freezegun.

freezegun replaces the functions of the module `time`, and every global of any module that refers to one of them. Its
fakes give the real time to some callers and the faked time to others, so a timer could be set by one clock and wait for
the other. Saving a function at import is no defense, because coord may be imported while the time is frozen. So the
clocks here come from a second instance of the module `time`, whose functions freezegun does not recognize.

The schedules of jobs do not use these clocks. They call `time.time`, so that a test can move them.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from importlib.machinery import BuiltinImporter, ModuleSpec
from typing import Any, Final

_untouched: Final[Any] = BuiltinImporter.create_module(ModuleSpec("time", None))

monotonic: Final[Callable[[], float]] = _untouched.monotonic
perf_counter: Final[Callable[[], float]] = _untouched.perf_counter
unix_time: Final[Callable[[], float]] = _untouched.time


def may_be_faked() -> bool:
    """Return whether the program has imported freezegun, and so may fake the time at any moment."""
    return "freezegun" in sys.modules


def is_faked() -> bool:
    """Return whether freezegun is faking the time right now."""
    return getattr(time.time, "__module__", None) == "freezegun.api"
