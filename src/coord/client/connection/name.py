"""The name by which a client is known to the nodes."""

from __future__ import annotations

import os
import socket
import sys
from typing import Final

from coord.limits import PROGRAM_NAME_CHARACTERS_MAX

VARIABLE: Final = "COORD_CLIENT_NAME"
_PROGRAM_CHARACTERS_MAX: Final = 48
"""The program's name is truncated to this length, to leave room in the client name for the process id and the host."""


def client_name(given: str = "", *, program: str = "") -> str:
    """Return `given`, or else the name in the environment, or else `program[pid]@host`.

    Call it for each connection, because a forked child has another process id.
    """
    name = given or os.environ.get(VARIABLE, "").strip()
    name = name or f"{program or _program()}[{os.getpid()}]@{socket.gethostname()}"
    # File names and environment variables can contain bytes that are not valid UTF-8. Escape them, or the node would
    # reject the client's hello.
    return name.encode(errors="backslashreplace").decode()[:PROGRAM_NAME_CHARACTERS_MAX]


def _program() -> str:
    # Use string operations instead of pathlib, which is slow to import.
    name = os.path.normpath(sys.argv[0] if sys.argv else "").removesuffix("/__main__.py").rpartition("/")[2]
    return name[:_PROGRAM_CHARACTERS_MAX] if name not in ("", ".", "__main__.py", "-", "-c", "-m") else "python"
