"""Applies logs, and reports all that each entry did. It runs with today's state machine, and with that of 0.2.

python -m tests.mvcc.outcomes RANGE_BYTES < logs > outcomes
"""

from __future__ import annotations

import hashlib
import pickle
import sys
from collections.abc import Callable, Generator, Sequence
from typing import TYPE_CHECKING, Any

from coord.mvcc.machine import StateMachine
from simulators.stores.memory_backend import MemoryBackend

if TYPE_CHECKING:
    from coord.mvcc.apply_result import ApplyResult

try:
    from coord.mvcc.reads import ranges
except ImportError:  # before 0.6
    from coord.mvcc import ranges

try:
    from coord.mvcc.state_hash import digest_steps
except ImportError:  # 0.2
    from coord.mvcc.digest import digest_steps

Apply = Callable[[StateMachine, int, bytes], "ApplyResult"]
RESTART_EVERY = 37
ROWS_EVERY = 3
"""Rows are written late, so this must not happen after each entry."""


def run(steps: Generator[Any, None, Any]) -> Any:
    """Run steps to their end, and return their result. 0.2 has no such function."""
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            return stop.value


def whole(machine: StateMachine, index: int, data: bytes) -> ApplyResult:
    """Apply an entry in one step, as the member that answers it."""
    return machine.apply(index, 1, data)


def outcomes(log: Sequence[bytes], apply: Apply = whole) -> list[dict[str, Any]]:
    """Return the answers, the events and the stored state after each entry. The member restarts now and then."""
    backend = MemoryBackend()
    machine = StateMachine(backend)
    results: list[dict[str, Any]] = []
    for index, data in enumerate(log, 1):
        applied = apply(machine, index, data)
        one: dict[str, Any] = {
            "answers": [(revision, ok, _short(payload)) for revision, ok, payload in applied.answers],
            "events": [(at, [(*event[:2], _short(event[2]), event[3]) for event in its]) for at, its in applied.events],
            "news": [applied.leases_revoked, applied.compacted, applied.physical, applied.is_denied, applied.notes],
            "state": [machine.revision, run(digest_steps(machine.copy_state())), machine.auth.copy()],
        }
        if applied.compacted:
            for positions in machine.compaction_steps():
                backend.remove(positions)
        if index % ROWS_EVERY == 0 or index % RESTART_EVERY == 0 or index == len(log):
            machine.flush_rows()
            one["rows"] = {str(table): dict(rows) for table, rows in backend.tables.items() if rows}
            one["records"] = run(machine.hash_kv(machine.revision))
        if index % RESTART_EVERY == 0:
            machine = StateMachine(backend)
            run(machine.load())
        results.append(one)
    return results


def _short(data: bytes) -> bytes:
    return data if len(data) <= 1_024 else hashlib.sha256(data).digest().ljust(1_025)


if __name__ == "__main__":
    ranges.REPLY_BYTES_MAX = int(sys.argv[1])
    sys.stdout.buffer.write(pickle.dumps([outcomes(log) for log in pickle.load(sys.stdin.buffer)]))
