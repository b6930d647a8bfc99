"""The programs in `bench/`, run as people run them."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

BENCH = Path(__file__).parents[2] / "bench"
TIMEOUT_S = 500


def run(
    program: str, *arguments: str | Path, statuses: tuple[int, ...] = (0,), timeout_s: float = TIMEOUT_S
) -> subprocess.CompletedProcess[str]:
    """Run a file, or a name that `run.py` knows, to its end, and check that its exit status is one of these."""
    start = [BENCH / program] if program.endswith(".py") else [BENCH / "run.py", program]
    command = [sys.executable, *map(str, (*start, *arguments))]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=timeout_s)
    assert done.returncode in statuses, done.stderr
    return done
