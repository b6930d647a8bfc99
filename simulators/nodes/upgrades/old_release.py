"""Checks a run against the real state machines of the releases since 0.2 (S15, S39).

Old logs must replay to the same result, but all simulated members run today's code, so they cannot show that apply has
changed. Here a process with the old source replays the ledger, as long as it knows the cluster version.
Its rows and records must be those in the members' stores, byte for byte, and its answers those of the model.
The rows of clients contain the errors kept for retries, so an error that apply gives in these runs must keep its text.
"""

from __future__ import annotations

import atexit
import os
import pickle
import shutil
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from itertools import groupby, takewhile
from pathlib import Path
from tempfile import mkdtemp
from typing import Final

import trio
from attrs import define, field

from coord.codec import decode
from coord.errors import AnswerGone
from coord.mvcc import quotas
from coord.mvcc.leases import table as leases
from coord.protocol.peer.release import known_by
from coord.testing.checks.ledger import Ledger
from coord.testing.cluster import Cluster
from coord.testing.sim.backend import SimState
from simulators.model.replay import Replay
from simulators.nodes.workloads.quotas import SMALL_QUOTAS

COMMITS: Final = {
    "0.2": "018c179",
    "0.3": "5754793",
    "0.4": "ae44e430",
    "0.5": "dae00819",
    "0.6": "8adc7634",
    "0.7": "1c5117a6",
    "0.8": "8195ae91",
    "0.9": "3b8fa8f1",
    "0.10": "3fd13b8c",
    "2.0": "4a0dd4fe",
}
COMPARED: Final = "stores compared with a real older release"
_PROGRAM: Final = Path(__file__).with_name("old_release_program.py")


@cache
def old_source(release: str) -> Path | None:
    """Return a directory with the old release, or None if the history lacks it, as that of a shallow clone does."""
    commit = COMMITS[release]
    command = ["git", "-C", str(Path(__file__).parents[3]), "archive", commit, "src", "simulators/stores"]
    try:
        archive = subprocess.run(command, capture_output=True, check=True).stdout
    except OSError, subprocess.CalledProcessError:
        print(f"nothing is compared with {release}, because the history here lacks commit {commit}", file=sys.stderr)
        return None
    directory = Path(mkdtemp(prefix=f"coord-{release}-"))
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    subprocess.run(["tar", "-x", "-f", "-", "-C", directory], input=archive, check=True)
    # Else Python would prefer today's package of that name.
    (directory / "simulators" / "__init__.py").touch()
    return directory


@define
class OldRelease:
    """Collects what members store, and compares it at the end."""

    stored: dict[tuple[str, int], SimState] = field(factory=dict)
    """By member and applied index."""
    compared: int = 0

    async def collect(self, cluster: Cluster) -> None:
        """Copy the members' stores now and then, until cancelled."""
        while True:
            await trio.sleep(0.5)
            for name, member in cluster.members.items():
                state = member.host.medium.state
                self.stored[name, state.applied[0]] = state.copy()

    def check(self, ledger: Ledger, played: Replay) -> Iterator[str]:
        """Yield where an old release would differ. The ledger must begin with the first entry."""
        for release in COMMITS:
            if source := old_source(release):
                yield from self._compare(release, source, ledger, played)

    def _compare(self, release: str, source: Path, ledger: Ledger, played: Replay) -> Iterator[str]:
        knows = known_by(release)
        indexes = takewhile(lambda index: played.versions[index] <= knows, sorted(ledger.entries))
        constants = {name: getattr(quotas, name) for name in SMALL_QUOTAS}
        constants["LOCK_NOTES_BYTES_PER_LEASE"] = vars(leases)["LOCK_NOTES_BYTES_PER_LEASE"]
        request = [(index, *ledger.entries[index]) for index in indexes], {index for _, index in self.stored}, constants
        environment = {**os.environ, "PYTHONPATH": f"{source / 'src'}{os.pathsep}{source}"}
        command = [sys.executable, "-P", str(_PROGRAM)]
        process = subprocess.run(
            command, input=pickle.dumps(request), stdout=subprocess.PIPE, env=environment, check=True
        )
        origin, answers, rows, records = pickle.loads(process.stdout)
        assert Path(origin).is_relative_to(source), f"{origin} is not the old release"
        for index, writes in groupby(played.writes, lambda replayed: replayed.index):
            for replayed, (revision, ok, payload) in zip(writes, answers.get(index, ()), strict=index in answers):
                old = revision, ok, decode(payload) if ok else replayed.answer.result
                # The model keeps answers of any size.
                if old != replayed.answer and (ok or AnswerGone.outcome.encode() not in payload):
                    yield f"release {release} answers {revision, ok, payload!r:.200} to {replayed!r:.400}"
        for (name, index), state in self.stored.items():
            if index in rows:
                self.compared += 1
                for table, own in state.rows.items():
                    if own != (theirs := rows[index].get(table.value, {})):
                        yield f"{name} has the {table} {own!r:.300} at entry {index}, release {release} {theirs!r:.300}"
                if not state.records.items() <= records.items():
                    yield f"{name} has records at entry {index} that release {release} does not make"
