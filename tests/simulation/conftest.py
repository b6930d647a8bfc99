"""Fixtures for tests of the simulators. Each seed is played once per test run, and all workers share its report."""

from __future__ import annotations

import fcntl
import pickle
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
from attrs import frozen

from tests.long_runs import NAMED


@frozen
class Reports:
    """Gives the reports of seeds. The first test that wants a report plays its seed."""

    directory: Path

    def of[Report](self, play: Callable[[int], Report], seed: int) -> Report:
        """Return the report of a seed. If another worker is playing the seed, wait for it."""
        return self._load_or_play(play, seed, fcntl.LOCK_EX)

    def of_long_run(self, run: Callable[..., Any], seed: int) -> Any:
        """Return a simulator's report of a seed. The run of the seed in SEED prints everything that happens."""
        return run(seed, print) if NAMED else self.of(run, seed)

    def of_all[Report](self, play: Callable[[int], Report], seeds: Sequence[int]) -> Iterator[Report]:
        """Yield the reports of all seeds. Seeds that another worker is playing come last."""
        busy = []
        for seed in reversed(seeds):
            try:
                yield self._load_or_play(play, seed, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                busy.append(seed)
        for seed in busy:
            yield self.of(play, seed)

    def _load_or_play[Report](self, play: Callable[[int], Report], seed: int, how: int) -> Report:
        kept = self.directory / f"{play.__module__}-{play.__name__}-{seed}.report"
        with kept.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, how)
            if not kept.exists():
                kept.write_bytes(pickle.dumps(play(seed)))
            report: Report = pickle.loads(kept.read_bytes())
            return report


@pytest.fixture(scope="session")
def reports(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Reports:
    """The reports of this test run, from all workers."""
    directory = tmp_path_factory.getbasetemp()
    return Reports(directory.parent if hasattr(request.config, "workerinput") else directory)
