"""Catches `if client.lock(name):`, which takes no lock, and spares `with optional_lock or nullcontext():`."""

from __future__ import annotations

import dis
import sys
import warnings
from types import CodeType, FrameType
from typing import Final

ADVICE: Final = "a condition takes no lock: enter it by `with`, give wait=0 to try once, and catch LockTimeout"
_TESTS: Final = ("POP_JUMP", "TO_BOOL", "UNARY_NOT", "PRECALL", "CALL")
"""The instructions that `if`, `while`, `not` and `bool()` run."""

CallSite = tuple[CodeType, int]


def call_site() -> CallSite:
    """Return where the program has called the client."""
    frame = sys._getframe(1)
    while frame.f_back is not None and frame.f_globals.get("__name__", "").startswith("coord.client."):
        frame = frame.f_back
    return frame.f_code, frame.f_lasti


def tests_result_of(site: CallSite, frame: FrameType) -> bool:
    """Return whether a frame tests the result of a call at once. It can then neither be None nor be entered later."""
    code, offset = site
    if frame.f_code is not code or frame.f_lasti <= offset:
        return False
    since = [one.opname for one in dis.get_instructions(code) if offset < one.offset <= frame.f_lasti]
    return all(name.startswith(_TESTS) for name in since)


def warn_never_entered(name: str, filename: str, line: int) -> None:
    """Warn as Python does of a coroutine that was never awaited."""
    warnings.warn_explicit(f"{name} was tested, but never entered; {ADVICE}", RuntimeWarning, filename, line)
