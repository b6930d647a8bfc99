"""Keeps the logs of the process tests for `make explain`, so that a release check runs those tests only once.

    python -m scripts.explain_logs STAGE COMMAND...    runs the tests of a stage, and keeps their logs
    python -m scripts.explain_logs                     runs the process tests of each stage whose logs are missing

Logs count only for the code that has written them, because the judge must see the lines of today's nodes. A change of
anything else, such as the manual or the judge itself, leaves them valid.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from typing import Final

from scripts import needs
from scripts.checks import git

LOGS: Final = needs.ROOT / "build" / "explain" / "tests"
STAGES: Final = "test-processes", "test-nightly"
PYTEST: Final = sys.executable, "-m", "pytest", "-q", "-n", "2", "--dist", "loadfile", "tests/integration"
WRITERS: Final = "src", "tests/integration"
"""The folders whose code writes the logs, and records the faults beside them."""
_RAN_TO_THE_END: Final = 0, 1
"""pytest's exit statuses when all tests have run. A failed test still leaves its logs."""


def writers_hash() -> str:
    """Return a hash of the tracked files in `WRITERS`, as they are on the disk. Outside a clone, return ""."""
    names = git("ls-files", "-z", *WRITERS)
    digest = hashlib.sha256(names)
    for name in names.split(b"\0"):
        if (path := needs.ROOT / os.fsdecode(name)).is_file():
            digest.update(hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest() if names else ""


def run_and_keep(stage: str, command: Sequence[str]) -> int:
    """Run tests in place of the stage's earlier run, and return their exit status."""
    directory = LOGS / stage
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    tested = writers_hash()
    status = subprocess.call(command, env={**os.environ, "EXPLAIN_RUNS": str(directory)})
    if tested and status in _RAN_TO_THE_END:
        (directory / "writers").write_text(tested)
    return status


def run_missing() -> int:
    """Run the process tests of the stages that have left no logs of this code. Return the worst exit status."""
    statuses = [0]
    for stage in STAGES:
        stamp = LOGS / stage / "writers"
        if stamp.exists() and stamp.read_text() == writers_hash():
            print(f"== using the logs that {stage} has left", flush=True)
        else:
            statuses.append(run_and_keep(stage, [*PYTEST, f"--stage={stage}"]))
    return max(statuses, key=abs)


if __name__ == "__main__":
    sys.exit(run_and_keep(sys.argv[1], sys.argv[2:]) if sys.argv[1:] else run_missing())
