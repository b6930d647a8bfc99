"""Applies entries to the state machine of the release that is on the path. `old_release` runs this file.

It reads the entries, and the indexes of which the state is wanted. It writes the answers of all entries, the rows at
those indexes, and all records.
"""

from __future__ import annotations

import pickle
import sys

from coord.mvcc.backend import Table
from coord.mvcc.machine import StateMachine
from simulators.stores.memory_backend import MemoryBackend


def main() -> None:
    """See the module's docstring."""
    entries, wanted, constants = pickle.load(sys.stdin.buffer)
    # The run has made these small, and they decide what apply stores.
    for name in ("coord.mvcc.quotas", "coord.mvcc.leases", "coord.mvcc.sessions.leases", "coord.mvcc.leases.table"):
        if name in sys.modules:
            vars(sys.modules[name]).update(constants)
    backend = MemoryBackend()
    machine = StateMachine(backend)
    answers = {}
    rows = {}
    for index, term, data in entries:
        answers[index] = machine.apply(index, term, data).answers
        if index in wanted:
            machine.flush_rows()
            rows[index] = {table.value: dict(backend.rows(table)) for table in Table}
    records = {revision << 32 | sub: record for revision, sub, record in backend.scan(0, machine.revision)}
    pickle.dump((sys.modules["coord"].__file__, answers, rows, records), sys.stdout.buffer)


if __name__ == "__main__":
    main()
