"""Rows on keys: ranges, watches, large values, transactions and leases."""

from __future__ import annotations

import asyncio
import base64
import os
from contextlib import AsyncExitStack
from functools import partial

import coord
from coord import Client
from harness.cluster import HOST
from launcher import Server, until
from survey.nodes import (
    TIMEOUT_S,
    TXN_OPERATIONS,
    VALUE,
    as_json,
    batches,
    command,
    connect,
    curl,
    etcdctl,
    fill,
    fill_by_gateway,
    key,
)
from survey.row import row
from survey.stage import Stage, on_asyncio

NEWEST = "--sort-by=MODIFY", "--order=DESCEND", "--limit=10"
AT_ONCE = 500


@row(10_000, 100_000)
def read(stage: Stage, n: int) -> None:
    """Reads of n keys of 256 bytes: ranges, views, watches from an old revision, and the web page's requests."""
    node = stage.node()
    client = stage.client(node)
    last = key(n - 1)

    async def read_range(client: Client) -> None:
        async for _ in client.range("k/", prefix=True):
            pass

    async def catch_up(client: Client) -> None:
        async with client.watch("k/", prefix=True, since=1) as watch:
            async for batch in watch:
                if batch.events[-1].kv.key == last:
                    return

    def catch_up_blocking() -> None:
        with client.watch("k/", prefix=True, since=1) as watch:
            next(batch for batch in watch if batch.events[-1].kv.key == last)

    def change_view() -> None:
        client.put(key(0), b"changed")
        view.refresh()

    with stage.timed("fill by transactions"):
        fill(client, n)
    stage.time("range: blocking", lambda: sum(1 for _ in client.range("k/", prefix=True)))
    stage.time_on_loops("range", node, read_range)
    for form in ("simple", "json", "jsonl", "fields"):
        stage.time(f"range: command, -w {form}", command(node, "get", "--prefix", "k/", "-w", form))
    stage.time("newest 10: command", command(node, "get", "--prefix", "k/", *NEWEST))
    stage.time("watch from 1: blocking", catch_up_blocking)
    stage.time_on_loops("watch from 1", node, catch_up)
    stage.time_until("watch from 1: command", command(node, "watch", "--prefix", "k/", "--rev=1"), last)
    stage.time("du", command(node, "du", "k/"))
    stage.time("page: list keys", lambda: client.key_list("k/"))
    stage.time("page: search keys", lambda: client.key_list(search="nowhere"))
    stage.time("page: overview", lambda: (client.overview(series=True), client.locks(), client.services()))
    read_as_etcd_clients(stage, node, n)
    with stage.timed("view: open"):
        view = client.view("k/").open()
    stage.time("view: 100 changes", change_view, times=100)
    stage.time("view: 10 times items()", view.items, times=10)
    view.close()


def read_as_etcd_clients(stage: Stage, node: Server, n: int) -> None:
    if stage.has("etcdctl"):
        stage.time("range: etcdctl", etcdctl(node, "get", "--prefix", "k/"))
        stage.time("newest 10: etcdctl", etcdctl(node, "get", "--prefix", "k/", *NEWEST))
        stage.time_until("watch from 1: etcdctl", etcdctl(node, "watch", "--prefix", "k/", "--rev=1"), key(n - 1))
    if stage.has("curl"):
        stage.time("range: gateway", curl(node, "kv/range"), as_json(key=b"k/", range_end=b"k0"))
        start = as_json(create_request={"key": b"k/", "range_end": b"k0", "start_revision": 1})
        stage.time_until("watch from 1: gateway", curl(node, "watch"), base64.b64encode(key(n - 1)), start)


@read.peer("etcd")
def read_etcd(stage: Stage, n: int) -> None:
    node = stage.node()
    fill_by_gateway(node, n)
    for form in ("simple", "json", "fields"):
        stage.time(f"range: command, -w {form}", etcdctl(node, "get", "--prefix", "k/", "-w", form))
    stage.time("newest 10: command", etcdctl(node, "get", "--prefix", "k/", *NEWEST))
    stage.time_until("watch from 1: command", etcdctl(node, "watch", "--prefix", "k/", "--rev=1"), key(n - 1))
    read_as_etcd_clients(stage, node, n)


@read.peer("redis")
def read_redis(stage: Stage, n: int) -> None:
    redis = stage.redis()
    with stage.timed("fill by transactions"):
        for batch in batches(n, TXN_OPERATIONS):
            redis.hset("k", mapping={key(number): VALUE for number in batch})
    stage.time("range: blocking", lambda: redis.hgetall("k"))


@row(14_000, 1_400_000)
def values(stage: Stage, n: int) -> None:
    """Puts and gets of a value of n bytes."""
    node = stage.node()
    client = stage.client(node)
    value = os.urandom(n)

    async def put_and_get(client: Client) -> None:
        for _ in range(20):
            await client.put("big", value)
            await client.get("big")

    client.put("big", value)
    stage.time("20 puts: blocking", lambda: client.put("big", value), times=20)
    stage.time("20 gets: blocking", lambda: client.get("big"), times=20)
    stage.time_on_loops("20 puts and gets", node, put_and_get)
    stage.time("put: command", command(node, "put", "big"), value)
    for form in ("simple", "json", "jsonl"):
        stage.time(f"get: command, -w {form}", command(node, "get", "big", "-w", form))
    stage.time("history: command", command(node, "history", "big"))
    send_value_as_etcd_clients(stage, node, value)


def send_value_as_etcd_clients(stage: Stage, node: Server, value: bytes) -> None:
    if stage.has("etcdctl"):
        with stage.timed("put: etcdctl"):
            stage.run(etcdctl(node, "put", "big"), value)
        stage.time("get: etcdctl", etcdctl(node, "get", "big"))
    if stage.has("curl"):
        stage.time("put: gateway", curl(node, "kv/put"), as_json(key=b"big", value=value))
        stage.time("get: gateway", curl(node, "kv/range"), as_json(key=b"big"))


@values.peer("etcd")
def values_etcd(stage: Stage, n: int) -> None:
    send_value_as_etcd_clients(stage, stage.node(), os.urandom(n))


@values.peer("redis")
def values_redis(stage: Stage, n: int) -> None:
    redis = stage.redis()
    value = os.urandom(n)
    redis.set("big", value)
    stage.time("20 puts: blocking", lambda: redis.set("big", value), times=20)
    stage.time("20 gets: blocking", lambda: redis.get("big"), times=20)


@row(12, 120)
async def transactions(stage: Stage, n: int) -> None:
    """Transactions with n compares and n operations."""
    node = stage.node()
    keys = [key(number) for number in range(n)]
    kinds = {
        "puts": [coord.op.put(one, VALUE) for one in keys],
        "gets": [coord.op.get(one) for one in keys],
        "deletes": [coord.op.delete(one) for one in keys],
    }
    async with connect(node) as client:
        await client.put("a", b"")
        for kind, operations in kinds.items():
            with stage.timed(f"50 of {kind}"):
                for _ in range(50):
                    await client.txn(when=[coord.version(one) > -1 for one in keys], then=operations)
    stage.time("one: command", command(node, "txn"), txn_text(n))


def txn_text(n: int) -> bytes:
    return b"\n%s\n\n" % b"".join(b"put %s v\n" % key(number) for number in range(n))


@transactions.peer("etcd")
async def transactions_etcd(stage: Stage, n: int) -> None:
    import aetcd

    node = stage.node()
    keys = [key(number) for number in range(n)]
    async with aetcd.Client(HOST, node.client_port) as client:
        op = client.transactions
        await client.put(b"a", b"")
        for kind, operation in {"puts": partial(op.put, value=VALUE), "gets": op.get, "deletes": op.delete}.items():
            operations = [operation(one) for one in keys]
            with stage.timed(f"50 of {kind}"):
                for _ in range(50):
                    await client.transaction([op.version(one) > -1 for one in keys], operations, [])
    stage.time("one: command", etcdctl(node, "txn"), txn_text(n))


@row(500, 5_000)
def leases(stage: Stage, n: int) -> None:
    """n leases with a key each, which expire together or are listed; one lease with n keys; n watches."""
    node = stage.node()
    client = stage.client(node)

    async def grant(ttl: int, client: Client) -> None:
        for batch in batches(n, AT_ONCE):
            await asyncio.gather(*(client.put(key(number, b"%d/" % ttl), b"", ttl=ttl) for number in batch))

    async def open_watches(client: Client) -> None:
        async with AsyncExitStack() as stack:
            for batch in batches(n, AT_ONCE):
                await asyncio.gather(*(stack.enter_async_context(client.watch(key(number))) for number in batch))

    def expire() -> None:
        on_asyncio(node, partial(grant, 2))
        until(lambda: not client.range_response("2/", prefix=True, count_only=True).count, TIMEOUT_S, each_s=0.3)

    stage.time("put with a TTL, and expiry", expire)
    with stage.timed("put with a TTL"):
        on_asyncio(node, partial(grant, 3_000))
    stage.time("lease list", command(node, "lease", "list"))
    lease = client.lease_grant(600).id
    client.put_many({key(number): b"" for number in range(n)}, lease=lease)
    stage.time("revoke a lease with n keys", lambda: client.lease_revoke(lease))
    stage.time("open and close n watches", lambda: on_asyncio(node, open_watches))


@leases.peer("etcd")
async def leases_etcd(stage: Stage, n: int) -> None:
    import aetcd

    node = stage.node()
    async with aetcd.Client(HOST, node.client_port) as client:

        async def put(number: int) -> None:
            await client.put(key(number), b"", lease=await client.lease(3_000))

        with stage.timed("put with a TTL"):
            for batch in batches(n, AT_ONCE):
                await asyncio.gather(*map(put, batch))
        stage.time("lease list", etcdctl(node, "lease", "list"))
        lease = await client.lease(600)
        for batch in batches(n, AT_ONCE):
            await asyncio.gather(*(client.put(key(number, b"one/"), b"", lease=lease) for number in batch))
        with stage.timed("revoke a lease with n keys"):
            await lease.revoke()
