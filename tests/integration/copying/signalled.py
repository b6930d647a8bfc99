"""Runs `coord` with its arguments, and sends itself a signal before one of the writes of an import.

python -m tests.integration.copying.signalled KILL 3 import …         before the third write
python -m tests.integration.copying.signalled STOP commit import …    before the first commit of stored parts
python -m tests.integration.copying.signalled STOP wait import …      right after it
"""

from __future__ import annotations

import os
import signal
import sys
from itertools import count
from typing import Any

from coord.cli.main import main
from coord.copying.importer import batch
from coord.copying.mirror.json_client import Cluster
from coord.protocol.ops import Op


def run(name: str, moment: str, *words: str) -> int:
    numbers = count(1)
    ask = Cluster.call
    store = batch._call

    def writing(kind: str = "write") -> None:
        nonlocal moment
        if moment in (str(next(numbers)), kind):
            moment = ""
            os.kill(os.getpid(), signal.Signals[f"SIG{name}"])

    def asking(cluster: Cluster, path: str, *more: Any) -> Any:
        if path == "lease/grant" or (path == "kv/txn" and more[0]["success"]):
            writing()
        return ask(cluster, path, *more)

    def storing(client: Any, op: Op, arguments: list[Any]) -> Any:
        writing("part" if op is Op.IMPORT_PART else "commit" if any(arguments[1:]) else "wait")
        return store(client, op, arguments)

    Cluster.call = asking
    batch._call = storing
    return main(list(words))


if __name__ == "__main__":
    sys.exit(run(*sys.argv[1:]))
