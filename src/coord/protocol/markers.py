"""The keys that declare a queue or a job, for clients and nodes. `client/layout/catalog.py` has their rules."""

from __future__ import annotations

from typing import Final

MARKER: Final = b"~coord-"
"""Each marker has this text. The tilde sorts behind all that a recipe stores, so a copy in key order brings it last."""
JOB_INDEX: Final = b"once/"
"""Release 0.4 knows a job only by an empty key below this prefix. A user with a prefix of its own cannot write that."""
