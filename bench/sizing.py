"""Measures what docs/operations.md quotes: the memory, the disk space and the times of one node.

    make bench NAME=sizing                       a million keys; four minutes
    make bench NAME=sizing ARGS="--keys 10000"   a quick trial

The memory of connections, watches and keys is the growth of the node's anonymous memory. That leaves out the mapped
pages of the store, which the kernel can reclaim. The figures of a whole node are its resident memory. Times are those
of the clock. It needs Linux.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

from clients import print_table
from coord.limits import MIB
from coord.protocol.ops import Method, Op
from harness.cluster import metrics
from harness.sides import Usage
from launcher import Server
from size import SETTLE_S, RawClient, keys_of, memory_mib, watch

CONNECTIONS = 500
WATCHES_PER_CONNECTION = 200
VALUE_BYTES = 256


def settled_bytes(node: Server) -> float:
    time.sleep(SETTLE_S)
    return memory_mib(node.pid, "Anonymous") * MIB


def timed(step: Callable[[], object]) -> str:
    began = time.perf_counter()
    step()
    return f"{time.perf_counter() - began:.1f} s"


def put(node: Server, keys: int) -> None:
    client = RawClient(node.endpoint)
    with closing(client.link):
        client.put_many(keys_of(keys), VALUE_BYTES)


def measure_clients(node: Server) -> Iterator[list[str]]:
    empty = settled_bytes(node)
    yield ["memory", "a node without keys", f"{memory_mib(node.pid, 'Rss'):.0f} MiB"]
    with ExitStack() as stack:
        clients = [RawClient(node.endpoint) for _ in range(CONNECTIONS)]
        for client in clients:
            stack.callback(client.link.close)
        connected = settled_bytes(node)
        yield ["memory", "a connection", f"{(connected - empty) / CONNECTIONS / 1024:.1f} KiB"]
        for number, client in enumerate(clients):
            watch(client, number, WATCHES_PER_CONNECTION)
        each = (settled_bytes(node) - connected) / CONNECTIONS / WATCHES_PER_CONNECTION
        yield ["memory", "a watch", f"{each:.0f} bytes"]


def measure_keys(node: Server, keys: int) -> Iterator[list[str]]:
    many = f"{keys:_} keys".replace("_", " ")
    node.stop()
    yield ["time", "a start without keys", timed(node.start)]
    empty = settled_bytes(node)
    put(node, keys)
    grown = settled_bytes(node) - empty
    yield ["memory", f"{many} of 8 bytes, with the log and the caches", f"{grown / MIB:.0f} MiB"]
    in_use = metrics(node.endpoint)["coord_mvcc_db_total_size_in_use_in_bytes"]
    yield ["disk", f"a version with a key of 8 bytes and a value of {VALUE_BYTES}", f"{in_use / keys:.0f} bytes"]
    log_bytes = sum(path.stat().st_size for path in (node.data / "wal").iterdir())
    yield ["disk", "the log after many writes", f"{log_bytes / MIB:.0f} MiB"]

    node.stop()
    yield ["time", f"a start with {many}", timed(node.start)]
    backup = [
        sys.executable,
        "-m",
        "coord",
        "snapshot",
        "save",
        f"{node.directory}/backup",
        "--endpoints",
        node.endpoint,
    ]
    yield ["time", f"a backup of {many}", timed(lambda: subprocess.run(backup, check=True, stdout=sys.stderr))]

    put(node, keys)
    grown = settled_bytes(node) - empty
    yield ["memory", "the same, with an older version of each key", f"{grown / MIB:.0f} MiB"]
    client = RawClient(node.endpoint)
    with closing(client.link):
        revision, _ = client.call(Method.RANGE, b"none")
        compaction = timed(lambda: client.write(Op.COMPACT, revision, True))
        yield ["time", f"a compaction of {many}, with an older version each", compaction]
        usage = Usage([node.pid])
        yield ["time", f"one delete of {many}", timed(lambda: client.write(Op.DELETE_RANGE, b"\0", b"\0"))]
        time.sleep(SETTLE_S)
        yield ["memory", f"the whole node at its peak, while {many} are deleted", f"{usage.peak_mib():.0f} MiB"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=1_000_000)
    options = parser.parse_args()
    if options.keys <= 0:
        parser.error("--keys is above 0")
    with tempfile.TemporaryDirectory(prefix="coord-bench-") as directory, Server(Path(directory)) as node:
        rows = [*measure_clients(node), *measure_keys(node, options.keys)]
    rows.sort(key=lambda row: ("memory", "disk", "time").index(row[0]))
    print_table([["what", "of", "measured"], *rows])


if __name__ == "__main__":
    main()
