"""Reports a node's fatal error to its log and to systemd, and decides whether a restart could help."""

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
"""OS errors that can go away without a change of settings, so that a restart is worthwhile: a port or disk space can
become free, and an address can appear once the network is up."""


def report_failure(errors: Sequence[BaseException], log: Log, notifier: Notifier) -> int:
    """Report why the process ends, and return its exit status.

    Under systemd, wrong settings give `EX_CONFIG`, after which the unit is not restarted. Every other failure gives 1,
    as does any failure outside systemd, because scripts expect that.
    """
    for error in errors:
        log("node.process.failed", actor="node", error=error)
    notifier.status(f"failed: {errors[0]}")
    return os.EX_CONFIG if notifier.is_service and all(map(_is_wrong_setting, errors)) else 1


def refuse_service(why: str, environ: MutableMapping[str, str]) -> int:
    """Report to systemd and its journal that the settings could not be loaded, and return the exit status.

    If the process does not run under systemd, report nothing and return 0.
    """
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
