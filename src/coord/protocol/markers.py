"""Constants for marker keys, which declare that a name is a queue or a job. Both clients and nodes use them.

`client/work_keys/catalog.py` has the rules for these keys.
"""

from __future__ import annotations

from typing import Final

MARKER: Final = b"~coord-"
"""The text that every marker key contains. The tilde sorts after all other keys that a queue or a job stores, so a tool
that copies keys in order copies the marker last."""
JOB_INDEX: Final = b"once/"
"""Earlier releases stored an empty-valued key below this prefix for each job. A job that only release 0.4 has run has
no marker, so that key is the only way to find the job."""
