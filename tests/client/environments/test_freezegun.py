"""Under freezegun, the client's own timers use the real clock, and the schedules of jobs use the faked one."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import coord
from coord.testing.local_node import local_node

PROGRAM = Path(__file__).with_name("frozen_program.py")
SOURCE = Path(coord.__file__).parent
FAKED_CLOCK = re.compile(r"\btime\.(monotonic|perf_counter)|^from time import", re.MULTILINE)


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    with local_node() as address:
        yield address


def play(*arguments: str) -> None:
    """Run the program in a process of its own, because the mere import of freezegun changes how timers are kept."""
    ended = subprocess.run(
        [sys.executable, PROGRAM, *arguments], capture_output=True, text=True, timeout=120, check=False
    )
    assert ended.returncode == 0, ended.stderr


@pytest.mark.slow
@pytest.mark.nightly_but(2)
@pytest.mark.parametrize("kind", ["blocking", "asyncio", "trio"])
@pytest.mark.parametrize("frozen_before", ["import", "call"])
def test_waits_last_their_real_time_during_and_after_a_freeze(endpoint: str, kind: str, frozen_before: str) -> None:
    play(endpoint, kind, frozen_before)


@pytest.mark.slow
def test_a_job_follows_the_faked_time(endpoint: str) -> None:
    play(endpoint, "job", "import")


def test_the_client_measures_no_time_by_a_clock_that_freezegun_fakes() -> None:
    paths = [path for part in ("client", "loops", "system", "transport") for path in (SOURCE / part).rglob("*.py")]
    assert [str(path) for path in paths if FAKED_CLOCK.search(path.read_text(encoding="utf-8"))] == []
