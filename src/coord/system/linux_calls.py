"""Two system calls of Linux that some builds of Python leave out.

conda-forge builds Python against an old C library, so its `os` has neither `memfd_create` nor `RWF_NOWAIT`. The C
library of the running system usually has both, and this module then calls it directly.
"""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable
from functools import cache
from typing import Final

_IS_LINUX: Final = sys.platform == "linux"
_MFD_CLOEXEC: Final = 1
_RWF_NOWAIT: Final = 8


def memory_file(name: str) -> int | None:
    """Return the descriptor of a new file in memory, or None if the system has no such files.

    Other programs do not inherit the descriptor.
    """
    if _IS_LINUX and hasattr(os, "memfd_create"):
        return os.memfd_create(name)
    create = _c_function("memfd_create")
    return None if create is None else _checked(create(name.encode(), _MFD_CLOEXEC))


def write_without_waiting(descriptor: int, data: bytes) -> int:
    """Write like `os.write`, but raise `BlockingIOError` instead of waiting, even if the descriptor is a blocking one.

    Raises an `OSError` with `EOPNOTSUPP` or `ENOSYS` if the system cannot do that for this descriptor.
    """
    if _IS_LINUX and hasattr(os, "RWF_NOWAIT"):
        return os.pwritev(descriptor, [data], -1, os.RWF_NOWAIT)
    write = _c_function("pwritev64v2")
    if write is None:
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
    import ctypes

    # This has the layout of a `struct iovec`: an address and a length.
    vector = (ctypes.c_void_p * 2)(ctypes.cast(ctypes.c_char_p(data), ctypes.c_void_p), len(data))
    return _checked(write(descriptor, vector, 1, ctypes.c_int64(-1), _RWF_NOWAIT))


def _c_function(name: str) -> Callable[..., int] | None:
    return getattr(_c_library(), name, None) if _IS_LINUX else None


@cache
def _c_library() -> object:
    # Most builds of Python never get here, so their programs need not load `ctypes`.
    import ctypes

    return ctypes.CDLL(None, use_errno=True)


def _checked(result: int) -> int:
    if result < 0:
        import ctypes

        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result
