"""The flag `--fence`, which protects a command's write with the lock that the command runs under."""

from __future__ import annotations

import os
import re
from typing import Final

from coord.cli.flags import Flag, Parsed
from coord.client.fence import KeyFence
from coord.command_base.errors import bad_arguments

FENCE: Final = Flag("fence", "Write only if the lock that this command runs under is still held, or else exit with 1.")


def fence_of(line: Parsed) -> KeyFence | None:
    """Return the fence that `--fence` asks for. Raises `CommandError` if this command runs under no lock."""
    if not line.on("fence"):
        return None
    key = os.environ.get("COORD_LOCK_KEY", "")
    token = os.environ.get("COORD_LOCK_REV", "")
    # Refuse a token of 0. That is the create revision of every absent key, so it would pass once the lock is lost.
    if not (key and re.fullmatch("[0-9]{1,19}", token) and 0 < int(token) < 2**63):
        raise bad_arguments(
            "--fence needs a lock's key in COORD_LOCK_KEY, and its token, a number above 0, in COORD_LOCK_REV",
            "run this command under 'coord lock', 'coord elect', 'coord once' or 'coord queue work', which set both",
        )
    return KeyFence(os.fsencode(key), int(token))
