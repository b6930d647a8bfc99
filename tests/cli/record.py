"""Record the results of the installed etcdctl: `python -m tests.cli.record [chapter …]`, from the repository's root."""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

from . import golden, runners
from .golden import Outcome
from .table import CHAPTERS


def recorded(chapter: str, directory: Path) -> list[tuple[str, Outcome]]:
    """Run a chapter with etcdctl on a new etcd."""
    rows = [row for row in CHAPTERS[chapter] if not row.differs]
    if not rows:
        return []
    with runners.etcd(directory / chapter) as server:
        runner = runners.etcdctl(server.endpoint)
        results = []
        for row in CHAPTERS[chapter]:
            # Rows on which coord differs also run, since later rows may depend on them, but they are not recorded.
            outcome = runner.run_row(row)
            if not row.differs:
                results.append((row.line, outcome))
        return results


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        for name in sys.argv[1:] or CHAPTERS:
            golden.write(name, recorded(name, Path(temporary)))
            print(name)
