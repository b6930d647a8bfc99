"""A run as it is stored, so that changed rules can be judged without playing it again."""

from __future__ import annotations

import gzip
import json
from pathlib import Path
from typing import Any, Final

from attrs import asdict, field, frozen

Action = dict[str, Any]
"""`what` was done or seen `at` a Unix time. The words are those of the simulator's trace."""
Line = dict[str, Any]
Logs = dict[str, list[Line]]
"""The lines of each machine, as it wrote them."""
SUFFIX: Final = ".json.gz"


@frozen
class Run:
    """The last action is `end`. `found` has the errors of the simulator's own checks."""

    logs: Logs
    actions: list[Action]
    found: list[str] = field(factory=list)
    kept: Logs = field(factory=dict)
    """What the members that run at the end have in memory and on their disks."""

    def save(self, path: Path) -> None:
        """Write the file whole or not at all."""
        path.parent.mkdir(parents=True, exist_ok=True)
        partial = path.with_suffix(".part")
        partial.write_bytes(gzip.compress(json.dumps(asdict(self, recurse=False), default=str).encode(), 1))
        partial.replace(path)

    @staticmethod
    def load(path: Path) -> Run:
        """Read what `save` wrote."""
        return Run(**json.loads(gzip.decompress(path.read_bytes())))
