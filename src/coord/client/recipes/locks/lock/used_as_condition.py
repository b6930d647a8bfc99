"""Detects the mistake `if client.lock(name):`, which looks like a try-lock but acquires nothing.

Legitimate truth tests of a stored lock object, as in `with optional_lock or nullcontext():`, are still allowed.
"""

from __future__ import annotations

import dis
import sys
import warnings
from types import CodeType, FrameType
from typing import Final

ADVICE: Final = (
    "testing a lock in a condition does not acquire it: enter it with `with`; to try only once, pass wait=0 and catch "
    "LockTimeout"
)
_TESTS: Final = ("POP_JUMP", "TO_BOOL", "UNARY_NOT", "PRECALL", "CALL")
"""The name prefixes of the bytecode instructions that `if`, `while`, `not` and `bool()` compile to."""

CallSite = tuple[CodeType, int]


def call_site() -> CallSite:
    """Return the code object and the bytecode offset of the nearest caller outside `coord.client`."""
    frame = sys._getframe(1)
    while frame.f_back is not None and frame.f_globals.get("__name__", "").startswith("coord.client."):
        frame = frame.f_back
    return frame.f_code, frame.f_lasti


def tests_result_of(site: CallSite, frame: FrameType) -> bool:
    """Return whether `frame` is testing the truth of the result of the call at `site`, without having stored it.

    That is certainly a mistake: the result is never None, and without a reference it cannot be entered later.
    """
    code, offset = site
    if frame.f_code is not code or frame.f_lasti <= offset:
        return False
    since = [one.opname for one in dis.get_instructions(code) if offset < one.offset <= frame.f_lasti]
    return all(name.startswith(_TESTS) for name in since)


def warn_never_entered(name: str, filename: str, line: int) -> None:
    """Warn that a lock object was tested for truth but never entered, like Python's "never awaited" warning."""
    warnings.warn_explicit(f"{name} was tested, but never entered; {ADVICE}", RuntimeWarning, filename, line)
