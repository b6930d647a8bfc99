"""The logger `coord.client`. It logs nothing above `INFO` while all is well.

Its records are visible to a program that sets up `logging`. In a program that does not, the client prints only warnings
about problems that would otherwise go unnoticed.
"""

from __future__ import annotations

import logging
import warnings
from typing import Final

LOG: Final = logging.getLogger("coord.client")
LOG.addHandler(logging.NullHandler())

SENT_AGAIN: Final = "retrying a request: %s"


def warn(text: str) -> None:
    """Report a mistake of the program: in the log, or as a Python warning if the program has not set up `logging`."""
    LOG.warning("%s", text)
    if not _is_set_up():
        warnings.warn(text, RuntimeWarning, stacklevel=1)


def show(text: str) -> None:
    """Log a warning, which goes to standard error if the program has not set up `logging`."""
    LOG.warning("%s", text)
    # Print through logging's last-resort handler instead of `warnings.warn`. A Python warning would be shown only once,
    # and `-W error` would raise it in place of the call's own error.
    if not _is_set_up() and LOG.isEnabledFor(logging.WARNING) and logging.lastResort is not None:
        logging.lastResort.handle(LOG.makeRecord(LOG.name, logging.WARNING, "", 0, "coord: %s", (text,), None))


def _is_set_up() -> bool:
    return len(LOG.handlers) != 1 or logging.getLogger("coord").hasHandlers()
