"""The logger `coord.client`. It logs nothing above `INFO` while all is well.

A program that sets up `logging` sees it. In one that does not, clients are silent.
"""

from __future__ import annotations

import logging
from typing import Final

LOG: Final = logging.getLogger("coord.client")
LOG.addHandler(logging.NullHandler())

SENT_AGAIN: Final = "a call is sent again: %s"
