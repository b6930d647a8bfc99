"""Loads a coord cluster with coord's own Trio client, closed loop, and prints one line of JSON.

    python bench/run.py coordload --endpoints 127.0.0.1:7379 --mode put --conns 10 --clients 1000

`bench/etcdload` does the same for etcd, with the same options. Modes:

- `fill` puts every key once.
- `put`, `get`, `sget` (serializable), `range` (10 000 keys), `put-many` and `txn` (100 puts in one call or transaction,
  each counted), and `mixed` (transactions of a get or a put in turn): `clients` callers share `conns` connections. Each
  sends its next request after the answer to the last.
- `lock`, `transfer` and `handoff` use one connection. So does `watch`, where an operation is an event for one of
  `clients` watchers.
- `failover` puts while another process kills the leader. It prints `ready` when it has begun, and reports the longest
  time between two acknowledged writes.
- `neighbour` and `neighbour-lists` are the second team of `neighbour.py`. They print `ready` too.
"""

from __future__ import annotations

import argparse
import json
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from itertools import count
from typing import Any

import trio

import coord
from coord import op
from coord.client.requests import RangeOptions
from coord.errors import CoordError, ResourceExhausted
from harness.secured import for_clients
from loads.cycles import Cycles, arguments, key

LOCK_TTL_S = 30
ACCOUNTS = {"bench/account/1": "bench/balance/1", "bench/account/2": "bench/balance/2"}
"""The locks of a transfer, each with the key that it protects."""
CALL_TIMEOUT_S = 30.0
"""A slow disk should give a slow result, not an error."""
WATCH_PREFIX = "bench/watch/"
WATCH_PUTTERS = 10
WATCH_GIVE_UP_S = 60
READY_AFTER = 100
RANGE_KEYS = 10_000
BATCH_PUTS = 100
SHOP_ITEMS = "shop/items/"
LIST_LOOPS = 8
LARGE_BYTES = 100 << 10


@asynccontextmanager
async def connected(options: argparse.Namespace, conns: int) -> AsyncIterator[list[coord.Client]]:
    """Open connections. Each has another endpoint first."""
    nodes = options.endpoints.split(",")
    access = for_clients()
    async with AsyncExitStack() as stack:
        yield [
            await stack.enter_async_context(coord.connect([*nodes[at:], *nodes[:at]], timeout=CALL_TIMEOUT_S, **access))
            for at in (number % len(nodes) for number in range(conns))
        ]


async def callers(clients: list[coord.Client], wanted: int, run: Callable[[coord.Client], Awaitable[None]]) -> None:
    async with trio.open_nursery() as nursery:
        for number in range(wanted):
            nursery.start_soon(run, clients[number % len(clients)])


async def fill(options: argparse.Namespace) -> Cycles:
    value = bytes(options.value_bytes)
    async with connected(options, options.conns) as clients:
        numbers = iter(range(options.keys))
        cycles = Cycles()

        async def run(client: coord.Client) -> None:
            for number in numbers:
                began = time.perf_counter()
                await client.put(key(number), value)
                cycles.done(time.perf_counter() - began)

        await callers(clients, options.clients, run)
    return cycles


async def closed_loop(options: argparse.Namespace, call: Callable[[coord.Client, bytes], Awaitable[object]]) -> Cycles:
    clock = time.perf_counter
    draw = random.Random(1).random
    keys = options.keys
    async with connected(options, options.conns) as clients:

        async def measure(seconds: float) -> Cycles:
            cycles = Cycles()
            took_s = cycles.took_s
            ends = cycles.began + seconds

            async def run(client: coord.Client) -> None:
                while (began := clock()) < ends:
                    await call(client, key(int(draw() * keys)))
                    took_s.append(clock() - began)

            await callers(clients, options.clients, run)
            cycles.elapsed_s = clock() - cycles.began
            return cycles

        await measure(options.warm_up)
        return await measure(options.seconds)


async def puts(options: argparse.Namespace) -> Cycles:
    value = bytes(options.value_bytes)
    return await closed_loop(options, lambda client, key: client.put(key, value))


async def gets(options: argparse.Namespace) -> Cycles:
    return await closed_loop(options, lambda client, key: client.get(key))


async def local_gets(options: argparse.Namespace) -> Cycles:
    return await closed_loop(options, lambda client, key: client.get(key, serializable=True))


async def ranges(options: argparse.Namespace) -> Cycles:
    read: RangeOptions = {"range_end": b"\0", "limit": RANGE_KEYS}
    return await closed_loop(options, lambda client, _: client.range_response(key(0), **read))


def batch(first: bytes) -> list[bytes]:
    """Keys for one batch."""
    return [first[:-2] + b"%02d" % number for number in range(BATCH_PUTS)]


async def many_puts(options: argparse.Namespace) -> Cycles:
    value = bytes(options.value_bytes)
    cycles = await closed_loop(options, lambda client, first: client.put_many(dict.fromkeys(batch(first), value)))
    cycles.operations = len(cycles.took_s) * BATCH_PUTS
    return cycles


async def txns(options: argparse.Namespace) -> Cycles:
    value = bytes(options.value_bytes)
    cycles = await closed_loop(
        options, lambda client, first: client.txn(then=[op.put(key, value) for key in batch(first)])
    )
    cycles.operations = len(cycles.took_s) * BATCH_PUTS
    return cycles


async def mixed(options: argparse.Namespace) -> Cycles:
    value = bytes(options.value_bytes)
    turns = count()

    def get_or_put(client: coord.Client, key: bytes) -> Awaitable[object]:
        return client.txn(then=[op.put(key, value) if next(turns) % 2 else op.get(key)])

    return await closed_loop(options, get_or_put)


async def lock(options: argparse.Namespace, *, release_in_background: bool = False) -> Cycles:
    async with connected(options, 1) as [client]:
        return await lock_alone(client, options.seconds, release_in_background=release_in_background)


async def lock_in_background(options: argparse.Namespace) -> Cycles:
    return await lock(options, release_in_background=True)


async def lock_alone(client: coord.Client, seconds: float, *, release_in_background: bool = False) -> Cycles:
    """Lock and unlock repeatedly, without competition."""

    async def lock_once() -> None:
        async with client.lock("bench/lock", release_in_background=release_in_background):
            pass

    return await one_by_one(lock_once, seconds)


async def one_by_one(call: Callable[[], Awaitable[None]], seconds: float) -> Cycles:
    """Repeat a call. The first does not count, because it opens the session."""
    await call()
    cycles = Cycles()
    while cycles.elapsed_s < seconds:
        began = time.perf_counter()
        await call()
        cycles.done(time.perf_counter() - began)
    return cycles


async def transfer(options: argparse.Namespace) -> Cycles:
    async with connected(options, 1) as [client]:
        await client.put_many(dict.fromkeys(ACCOUNTS.values(), b"0"))
        return await one_by_one(partial(transfer_once, client), options.seconds)


async def transfer_once(client: coord.Client, **options: Any) -> None:
    """Lock two accounts, read both balances in one request, and write both if the locks are still held."""
    source, target = ACCOUNTS
    async with client.lock(source, target, **options) as both:
        await client.txn(then=await new_balances(client), fence=both)


async def new_balances(client: coord.Client) -> list[Any]:
    read = await client.txn(then=[op.get(balance) for balance in ACCOUNTS.values()])
    puts = []
    for response, change in zip(read.responses, (-1, 1), strict=True):
        assert isinstance(response, coord.RangeResponse)
        [balance] = response.kvs
        puts.append(op.put(balance.key, b"%d" % (int(balance.value) + change)))
    return puts


async def handoff(options: argparse.Namespace) -> Cycles:
    async with connected(options, 1) as [client]:
        return await pass_on(client, options.clients, options.seconds)


async def pass_on(client: coord.Client, contenders: int, seconds: float) -> Cycles:
    """Let contenders on one connection take a lock in turn. Each has its own session."""
    async with AsyncExitStack() as stack:
        sessions = [await stack.enter_async_context(client.session(ttl=LOCK_TTL_S)) for _ in range(contenders)]
        cycles = Cycles()
        last = cycles.began

        async def contend(session: coord.Session) -> None:
            nonlocal last
            while cycles.elapsed_s < seconds:
                async with session.lock("bench/handoff"):
                    now = time.perf_counter()
                    cycles.done(now - last)
                    last = now

        async with trio.open_nursery() as nursery:
            for session in sessions:
                nursery.start_soon(contend, session)
    return cycles


async def watch(options: argparse.Namespace) -> Cycles:
    sent = [0.0] * options.total
    async with connected(options, 1) as [client], trio.open_nursery() as watching:
        cycles = Cycles()

        async def follow(is_first: bool, task_status: trio.TaskStatus[None]) -> None:
            """Count events until all have arrived. One of the watchers records their age for all."""
            seen = 0
            async with client.watch(WATCH_PREFIX, prefix=True) as batches:
                task_status.started()
                async for batch in batches:
                    seen += len(batch.events)
                    for event in batch.events if is_first else ():
                        cycles.done(time.perf_counter() - sent[int(event.kv.key[len(WATCH_PREFIX) :])])
                    if seen == len(sent):
                        return

        for number in range(options.clients):
            await watching.start(follow, number == 0)
        watching.cancel_scope.deadline = trio.current_time() + WATCH_GIVE_UP_S
        cycles.began = time.perf_counter()
        cycles.spent_s = time.process_time()
        await callers([client], WATCH_PUTTERS, put_numbers(sent))
    if watching.cancel_scope.cancelled_caught:
        raise TimeoutError(f"not all events were seen after {WATCH_GIVE_UP_S} s")
    cycles.elapsed_s = time.perf_counter() - cycles.began
    cycles.operations = options.total * options.clients
    return cycles


def put_numbers(sent: list[float]) -> Callable[[coord.Client], Awaitable[None]]:
    """Return a caller that puts a key for each item of the shared `sent`, and records the time."""
    numbers: Iterator[int] = iter(range(len(sent)))

    async def run(client: coord.Client) -> None:
        for number in numbers:
            sent[number] = time.perf_counter()
            await client.put(WATCH_PREFIX + str(number), b"v")

    return run


async def failover(options: argparse.Namespace) -> Cycles:
    value = bytes(options.value_bytes)
    async with connected(options, options.conns) as clients:
        cycles = Cycles()
        last = 0.0
        ends = cycles.began + options.seconds

        async def run(client: coord.Client) -> None:
            nonlocal last
            name = key(cycles.operations)
            cycles.operations += 1
            while (began := time.perf_counter()) < ends:
                try:
                    await client.put(name, value)
                except CoordError:
                    cycles.errors += 1
                    await trio.sleep(0.001)
                    continue
                now = time.perf_counter()
                if len(cycles.took_s) >= READY_AFTER:
                    cycles.gap_s = max(cycles.gap_s, now - last)
                last = now
                cycles.done(now - began)
                if len(cycles.took_s) == READY_AFTER:
                    print("ready", flush=True)

        await callers(clients, options.clients, run)
    cycles.operations = 0
    return cycles


async def neighbour(options: argparse.Namespace, *, only_lists: bool = False) -> Cycles:
    large = bytes(LARGE_BYTES)
    cycles = Cycles()

    async def watch_for_ever(client: coord.Client, task_status: trio.TaskStatus[None]) -> None:
        async with client.watch(SHOP_ITEMS, prefix=True):
            task_status.started()
            await trio.sleep_forever()

    async def repeat(call: Callable[[coord.Client], Awaitable[object]], client: coord.Client) -> None:
        while True:
            try:
                await call(client)
                cycles.operations += 1
            except ResourceExhausted:
                cycles.errors += 1

    loops: list[Callable[[coord.Client], Awaitable[object]]] = [
        lambda client: client.put("shop/large", large),
        lambda client: client.put(f"shop/more/{random.getrandbits(63):x}", large),
        lambda client: client.lease_grant(3_600),
        lambda client: nursery.start(watch_for_ever, client),
    ] * (not only_lists)
    loops += [lambda client: client.range_response(SHOP_ITEMS, prefix=True)] * LIST_LOOPS
    async with connected(options, options.conns) as clients, trio.open_nursery() as nursery:
        print("ready", flush=True)
        nursery.cancel_scope.deadline = trio.current_time() + options.seconds
        for number, call in enumerate(loops):
            nursery.start_soon(repeat, call, clients[number % len(clients)])
    return cycles


MODES: dict[str, Callable[[argparse.Namespace], Awaitable[Cycles]]] = {
    "fill": fill,
    "put": puts,
    "get": gets,
    "sget": local_gets,
    "range": ranges,
    "put-many": many_puts,
    "txn": txns,
    "mixed": mixed,
    "lock": lock,
    "lock-background": lock_in_background,
    "transfer": transfer,
    "handoff": handoff,
    "watch": watch,
    "failover": failover,
    "neighbour": neighbour,
    "neighbour-lists": partial(neighbour, only_lists=True),
}


def main() -> None:
    options = arguments(__doc__, MODES).parse_args()
    print(json.dumps(trio.run(MODES[options.mode], options).report()))


if __name__ == "__main__":
    main()
