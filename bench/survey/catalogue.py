"""All rows, by name."""

from __future__ import annotations

from survey import backups, clusters, crowds, discovery, history, keys, operations, queues, starts
from survey.row import Row

_SUBJECTS = keys, history, backups, clusters, queues, crowds, discovery, operations, starts
ROWS = {one.name: one for subject in _SUBJECTS for one in vars(subject).values() if isinstance(one, Row)}
