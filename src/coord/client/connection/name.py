"""The name by which a client is known to the nodes."""

from __future__ import annotations

import os
import socket
import sys
from typing import Final

from coord.limits import PROGRAM_NAME_CHARACTERS_MAX

VARIABLE: Final = "COORD_CLIENT_NAME"
_PROGRAM_CHARACTERS_MAX: Final = 48
"""This leaves room for the process id and the host."""


def client_name(given: str = "", *, program: str = "") -> str:
    """Return `given`, or else the name in the environment, or else `program[pid]@host`.

    Call it for each connection, because a forked child has another process id.
    """
    name = given or os.environ.get(VARIABLE, "").strip()
    name = name or f"{program or _program()}[{os.getpid()}]@{socket.gethostname()}"
    # File names and variables can have bytes that are no UTF-8, and a node would refuse the hello.
    return name.encode(errors="backslashreplace").decode()[:PROGRAM_NAME_CHARACTERS_MAX]


def _program() -> str:
    # Without pathlib, which loads slowly.
    name = os.path.normpath(sys.argv[0] if sys.argv else "").removesuffix("/__main__.py").rpartition("/")[2]
    return name[:_PROGRAM_CHARACTERS_MAX] if name not in ("", ".", "__main__.py", "-", "-c", "-m") else "python"
