"""The logger `coord.client`. It logs nothing above `INFO` while all is well.

A program that sets up `logging` sees it. In one that does not, clients are silent.
"""

from __future__ import annotations

import logging
import warnings
from typing import Final

LOG: Final = logging.getLogger("coord.client")
LOG.addHandler(logging.NullHandler())

SENT_AGAIN: Final = "a call is sent again: %s"


def warn(text: str) -> None:
    """Report a mistake of the program: in the log, or as a Python warning if the program has not set up `logging`."""
    LOG.warning("%s", text)
    if len(LOG.handlers) == 1 and not logging.getLogger("coord").hasHandlers():
        warnings.warn(text, RuntimeWarning, stacklevel=1)
