"""Rows on the history of keys."""

from __future__ import annotations

import asyncio

from coord import Client
from survey.nodes import VALUE, batches, command, etcdctl, fill, fill_by_gateway, key
from survey.row import row
from survey.stage import Stage, on_asyncio


@row(2_000, 20_000)
def history(stage: Stage, n: int) -> None:
    """`diff` and `revert` with n changed keys, and then `history` and `explain` with n versions of one key."""
    node = stage.node()
    client = stage.client(node)

    async def write_versions(client: Client) -> None:
        for batch in batches(n, 500):
            await asyncio.gather(*(client.put("hot", VALUE) for _ in batch))

    fill(client, n)
    filled = client.revision
    fill(client, n, b"changed")
    stage.time("diff", command(node, "diff", f"--from={filled}", "k/"))
    stage.time("revert of 1 000 keys", command(node, "revert", f"--to={filled}", "k/000/", "--yes"))
    client.put("hot", VALUE)
    first = client.revision
    on_asyncio(node, write_versions)
    stage.time("of a key", command(node, "history", "hot"))
    stage.time("of a key, with authors", command(node, "history", "hot", "--authors"))
    stage.time("newest of a quiet prefix", command(node, "history", "k/000/", "--prefix"))
    stage.time("diff of a quiet prefix", command(node, "diff", f"--from={first}", "k/000/"))
    stage.time("explain --key", command(node, "explain", "--key", "k/"))
    stage.time("explain --lock", command(node, "explain", "--lock", "none"))
    stage.time("100 gets of an old version", lambda: client.get("hot", revision=first), times=100)
    stage.time("200 puts of that key", lambda: client.put("hot", VALUE), times=200)
    stage.time("compaction", lambda: client.compact(client.revision, physical=True))


@row(6_000, 60_000)
def prefix_history(stage: Stage, n: int) -> None:
    """`history --prefix --since` lists n writes, and then n/4 that are a twentieth of all writes."""
    node = stage.node()
    client = stage.client(node)
    since = client.put("mark", b"")
    with stage.timed("put_many"):
        for batch in batches(n, 1_000):
            client.put_many({key(number): VALUE for number in batch})
    stage.time("all writes", command(node, "history", "k/", "--prefix", f"--since={since}"))
    if stage.wants("a twentieth of the writes"):
        since = client.put("mark", b"")
        fill(client, 5 * n, b"v", lambda number: key(number, b"others/" if number % 20 else b"few/"))
        stage.time("a twentieth of the writes", command(node, "history", "few/", "--prefix", f"--since={since}"))


@prefix_history.peer("etcd")
def prefix_history_etcd(stage: Stage, n: int) -> None:
    node = stage.node()
    fill_by_gateway(node, n)
    stage.time_until("all writes", etcdctl(node, "watch", "--prefix", "k/", "--rev=1"), key(n - 1))
