"""Sends the leader of three the requests that block it longest, and counts the elections.

    python bench/run.py needless_elections
    python bench/run.py needless_elections --rows gets-many -- --suspicion-timeout=200ms    flags for the nodes

The rows are those of `worst_requests.py`. Each gets a new cluster, which has seen no such stall yet. The exit status is
1 if there was an election.
"""

from __future__ import annotations

import argparse
import sys
import time
from contextlib import ExitStack, closing, suppress

from harness.cluster import Cluster, metrics, running
from loads.bare_clients import BROKEN, NativeClient, Refused
from loads.worst_rows import ROWS, STORES, Row, Setting

LONGEST = "gets-many,watches-many,leases-grant,leases-list,txn-wide-puts,puts-large,puts-many"
SETTLE_S = 2.0


def term(cluster: Cluster) -> int:
    time.sleep(SETTLE_S)
    return int(max(metrics(node.endpoint)["coord_server_raft_term"] for node in cluster.nodes))


def count_elections(cluster: Cluster, row: Row, scale: float) -> int:
    before = term(cluster)
    endpoint = cluster.leader().endpoint
    with ExitStack() as stack, suppress(Refused, *BROKEN):

        def connect() -> NativeClient:
            return stack.enter_context(closing(NativeClient(endpoint)))

        at = Setting("coord", connect, connect(), scale)
        STORES[row.store](at)
        row.prepare(at)()
    return term(cluster) - before


def main() -> int:
    rows = {row.name: row for row in ROWS if row.store != "users" and "coord" in row.apis}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", default=LONGEST, help=f"comma-separated, of {', '.join(rows)}; default: {LONGEST}")
    parser.add_argument("--scale", type=float, default=1.0, help="the share of keys, bytes and requests")
    parser.add_argument("flags", nargs="*", help="of coord serve")
    options = parser.parse_args()
    if unknown := set(options.rows.split(",")) - rows.keys():
        parser.error(f"no such row: {', '.join(sorted(unknown))}")
    counts = []
    for name in options.rows.split(","):
        with running(3, *options.flags) as cluster:
            counts.append(count_elections(cluster, rows[name], options.scale))
        print(f"{name}: {counts[-1]} elections", flush=True)
    return int(any(counts))


if __name__ == "__main__":
    sys.exit(main())
