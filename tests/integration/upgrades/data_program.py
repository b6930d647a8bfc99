"""Writes data of every kind, or prints it all: `data_program.py MODE ENDPOINT [NAME]`.

It runs with the client of any release. `write` ends by printing what `read` prints.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable
from contextlib import suppress

import coord
from coord.errors import ApiError


def write(client: coord.BlockingClient, name: str) -> None:
    for number in range(100):
        client.put(f"{name}/{number % 40}", b"%d" % number)
    client.delete(f"{name}/1", range_end=f"{name}/2")
    lease = client.lease_grant(3_000).id
    client.txn(then=[coord.op.put(f"{name}/leased/{number}", b"", lease=lease) for number in range(5)])
    client.compact(client.revision - 50, physical=True)
    client.put(f"{name}/large", b"x" * 100_000)
    holder = f"{name}/lock/{lease:x}"
    client.put(holder, b"", lease=lease)
    # From cluster version 6 on, this put is refused. A replay of an older log must still apply it.
    with suppress(ApiError):
        client.put(holder, b"without its lease")


def rows(pairs: Iterable[coord.KeyValue]) -> list[object]:
    return [(one.key, one.value, one.lease, one.create_revision, one.mod_revision, one.version) for one in pairs]


def read(client: coord.BlockingClient) -> dict[str, object]:
    now = client.range_response("", prefix=True)
    state = client.hash_kv(revision=now.header.revision)
    leases = [client.lease_time_to_live(lease, keys=True) for lease in sorted(client.leases())]
    return {
        "pairs": rows(now.kvs),
        "leases": [(one.granted_ttl_s, sorted(one.keys)) for one in leases],
        "revision": now.header.revision,
        "hash": (state.hash, state.compact_revision),
        "past": rows(client.range_response("", prefix=True, revision=state.compact_revision).kvs),
        "members": [(one.id, one.name, one.is_learner) for one in client.member_list().members],
    }


if __name__ == "__main__":
    with coord.connect_sync(sys.argv[2], timeout=60) as connected:
        if sys.argv[1] == "write":
            write(connected, sys.argv[3])
        print(json.dumps(read(connected), default=bytes.decode))
