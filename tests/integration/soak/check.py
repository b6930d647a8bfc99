"""Checks the history of each round with the checkers of the simulators.

They need the ledger, which is every committed entry. It comes from the archives that the members write. Only the
model goes from one round to the next, so memory and time do not grow with the length of a soak.
"""

from __future__ import annotations

import time
from bisect import bisect_left
from contextlib import suppress
from itertools import accumulate
from pathlib import Path

from attrs import define, evolve, field

from bench.launcher import until
from coord.errors import DamageError
from coord.protocol.entries import decode_entry
from coord.protocol.ops import EntryKind
from coord.testing.checks.history import History
from coord.testing.checks.ledger import Ledger
from coord.wal.archive.file import ArchiveFile
from simulators.checks.histories import check_history
from simulators.checks.leases import check_leases
from simulators.checks.linearizability import Verdict, check_linearizable
from simulators.checks.locks import check_fences, check_locks
from simulators.checks.watches import check_watches
from simulators.model.replay import Replay, ReplayedWrite, ReplayModel, replay

from .clients import WAIT_TIMEOUT_S, Round

DRIFT = 0.05
"""The nodes count a TTL by one clock, and take timestamps from another."""


@define(eq=False)
class RoundChecker:
    """Follows the archives in one directory."""

    archive: Path
    model: ReplayModel = field(factory=ReplayModel)
    undecided: int = 0
    """Keys with too many open calls for the search of an order. The other checkers still cover them."""
    _next_index: int = 1
    """0 in a restored cluster that was not checked yet."""
    _ledger: Ledger = field(factory=Ledger)
    """The entries of the last round stay, because a member that was behind archives them later."""
    _read_bytes: dict[Path, int] = field(factory=dict)

    def check(self, round_: Round, last_index: int) -> list[str]:
        """Return all that is wrong in a round. Its clients have ended before `last_index` was committed."""
        until(
            lambda: self._has(last_index) or time.sleep(0.3),
            WAIT_TIMEOUT_S,
            f"all entries up to {last_index} in the archives",
        )
        ledger = self._take(last_index)
        self.model.past = {self.model.revision: self.model.now}
        self.model.events = {}
        played = replay(ledger, self.model)
        history = round_.history
        found = check_history(history, evolve(played, writes=_without_numbers(played.writes)))
        found += check_leases(history, played, DRIFT)
        found += check_watches(history, played.model)
        found += check_locks(round_.holdings, played, _as_seen(ledger, played, history))
        found += check_fences(round_.holdings)
        for verdict in check_linearizable(history):
            is_undecided = verdict.partition(":\n")[0].endswith(Verdict.UNDECIDED.value)
            self.undecided += is_undecided
            found += [] if is_undecided else [verdict]
        return found

    def restore(self, revision: int) -> None:
        """Go on with a cluster that is restored from the present state, and begins at `revision`. No node may run."""
        self.archive.rename(self.archive.with_name(f"archive-until-{self.model.revision}"))
        self.model.restore(revision - self.model.revision, is_point_in_time=False)
        self._next_index = 0
        self._ledger = Ledger()
        self._read_bytes = {}

    def _has(self, last_index: int) -> bool:
        for path in self.archive.glob("*.archive"):
            size = path.stat().st_size
            if size != self._read_bytes.get(path):
                self._read(path)
                self._read_bytes[path] = size
        entries = self._ledger.entries
        first_index = self._next_index or min(entries, default=1)
        return all(index in entries for index in range(first_index, last_index + 1))

    def _read(self, path: Path) -> None:
        """Raises `LogDivergence` if two members have applied different entries."""
        # The end of a file may be torn, or just being written.
        with path.open("rb") as file, suppress(DamageError):
            archive = ArchiveFile(file.read, str(path))
            archive.origin()
            for stretch in archive.chunks():
                for index, term, data in stretch.entries:
                    self._ledger.commit(path.name, index, term, data, _proposed_at(data) or stretch.time_ms / 1000)

    def _take(self, last_index: int) -> Ledger:
        known = self._ledger
        first_index = self._next_index or min(self._ledger.entries)
        taken = Ledger(first_index=first_index)
        self._ledger = Ledger()
        for index, entry in known.entries.items():
            if index >= first_index:
                self._ledger.commit("", index, *entry, known.committed_at[index])
            if first_index <= index <= last_index:
                taken.commit("", index, *entry, known.committed_at[index])
        self._next_index = last_index + 1
        return taken


def _proposed_at(data: bytes) -> float:
    """Return the time in the header of an entry that can end a lease, or 0.

    The commit is later. But no keep-alive is acknowledged once an expiry is proposed (S22), and a client of the soak
    sends none after its revoke. So the checker of leases may take this time for that of the commit.
    """
    kind, header, _ = decode_entry(data)
    times = header if kind == EntryKind.EXPIRY else header[2][1:] if kind == EntryKind.WRITES else None
    return times[0] / 1000 if times else 0


def _without_numbers(writes: list[ReplayedWrite]) -> list[ReplayedWrite]:
    """coord's client hides its sequence numbers. So writes are found by value, and each number once."""
    first = {(one.client, one.number) if one.client else id(one): one for one in reversed(writes)}
    return [evolve(one, client=0) for one in sorted(first.values(), key=lambda one: one.index)]


def _as_seen(ledger: Ledger, played: Replay, history: History) -> Ledger:
    """Return the ledger with the time at which a client first saw each revision. The commit was not later."""
    answers = sorted((one.revision, one.returned_at) for one in history.operations if one.is_done)
    earliest = [*accumulate((at for _, at in reversed(answers)), min, initial=float("inf"))][::-1]
    # The first revision of an entry comes last, and decides.
    made_by = sorted(played.made_by.items(), reverse=True)
    seen_at = {index: earliest[bisect_left(answers, (revision,))] for revision, index in made_by}
    return evolve(ledger, committed_at=seen_at)
