"""Rows on what starts often: nodes, programs, commands, and the simulated cluster of users' tests."""

from __future__ import annotations

import sys
from functools import partial

from survey.backups import time_restart
from survey.nodes import VALUE, command, etcdctl, fill_by_gateway
from survey.row import row
from survey.stage import Stage

COMMANDS = "version", "get a", "put a b", "lock a true", "member list", "endpoint status"
"""Those that etcdctl has too."""


@row(100, 10_000)
def start(stage: Stage, n: int) -> None:
    """A node's first start; then its restart, commands and short programs, with n keys in the store."""
    (node,) = stage.new_nodes(1)
    with stage.timed("a node's first start", has_client=False):
        node.start()
    fill_by_gateway(node, n)
    time_restart(stage, node)
    for words in COMMANDS:
        stage.time(f"command: {words}", (command if stage.is_coord else etcdctl)(node, *words.split()))
    if stage.is_coord:
        connect = f"import coord; client = coord.connect_sync({node.endpoint!r}, profile='')"
        stage.time("command: queue put", command(node, "queue", "put", "q", "x"))
        stage.time("program: Python alone", python(""))
        stage.time("program: import", python("import coord"))
        stage.time("program: import and get", python(f"{connect}; client.get('a')"))
        stage.time("program: import and lock", python(f"{connect}\nwith client, client.lock('a'): pass"))
        stage.time("program: import the test cluster", python("from coord.testing import open_cluster"))


start.peer("etcd")(start.work)


@start.peer("redis")
def start_redis(stage: Stage, n: int) -> None:
    at = stage.redis().get_connection_kwargs()
    connect = f"import redis; client = redis.Redis({at['host']!r}, {at['port']})"
    stage.time("program: import", python("import redis"))
    stage.time("program: import and get", python(f"{connect}; client.get('a')"))
    stage.time("program: import and lock", python(f"{connect}\nwith client.lock('a'): pass"))


def python(code: str) -> list[str]:
    return [sys.executable, "-c", code]


@row(10, 100)
def simulated(stage: Stage, n: int) -> None:
    """The cluster of three for users' tests, with n idle simulated seconds, or with 10 n puts."""
    from coord.testing import open_cluster, run_seeded

    async def play(seconds: int, puts: int) -> None:
        async with open_cluster(3) as cluster, cluster.client() as client:
            await client.put("a", b"")
            await cluster.advance(seconds)
            for _ in range(puts):
                await client.put("a", VALUE)

    run_seeded(0, partial(play, 0, 0))  # the first run imports the node
    stage.time("open, and one put", lambda: run_seeded(0, partial(play, 0, 0)))
    stage.time("n idle seconds", lambda: run_seeded(0, partial(play, n, 0)))
    stage.time("10 n puts", lambda: run_seeded(0, partial(play, 0, 10 * n)))
