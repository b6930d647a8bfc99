"""How a node that fails tells its log and systemd why, and whether another start can help."""

from __future__ import annotations

import errno
import os
from collections.abc import MutableMapping, Sequence
from contextlib import closing
from typing import Final

from coord.errors import ConfigError
from coord.observe.event_spec import Level
from coord.observe.log import Log, is_journal, open_log
from coord.observe.sdnotify import Notifier

_PASSING: Final = (errno.EADDRINUSE, errno.EADDRNOTAVAIL, errno.ENOSPC, errno.EDQUOT, errno.ENFILE, errno.ENOMEM)
"""A port or a disk becomes free, and a late network brings the address, while the settings stay as they are."""


def report_failure(errors: Sequence[BaseException], log: Log, notifier: Notifier) -> int:
    """Report why the process ends, and return its exit status.

    The unit does not restart after `EX_CONFIG`. Outside systemd each failure is 1, as scripts expect.
    """
    for error in errors:
        log("node.process.failed", actor="node", error=error)
    notifier.status(f"failed: {errors[0]}")
    return os.EX_CONFIG if notifier.is_service and all(map(_is_wrong_setting, errors)) else 1


def refuse_service(why: str, environ: MutableMapping[str, str]) -> int:
    """Report settings that could not be loaded, and return the exit status. Return 0 if systemd does not listen."""
    with closing(Notifier.from_environ(environ)) as notifier:
        if not (notifier.is_service or is_journal(environ)):
            return 0
        log = open_log(Level.ERROR, "auto", environ)
        status = report_failure([ConfigError(line) for line in why.splitlines()], log, notifier)
        log.pump(1.0)
        return status


def _is_wrong_setting(error: BaseException) -> bool:
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, OSError):
        cause = cause.__context__
    return isinstance(error, ConfigError) and (cause is None or cause.errno not in _PASSING)
