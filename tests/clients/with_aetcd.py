"""A user's program with `aetcd`. Any difference from etcd ends it with a traceback.

It takes the address of a node. With several addresses, it also watches while nodes are killed: see
`run_through_failovers`.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from itertools import cycle

import aetcd
import pytest

TIMEOUT_S = 60
TRY_S = 5
PAUSE_S = 0.05


def connect(address: str, timeout_s: float = TIMEOUT_S) -> aetcd.Client:
    host, _, port = address.rpartition(":")
    return aetcd.Client(host=host, port=int(port), timeout=timeout_s)


async def keys(client: aetcd.Client) -> None:
    await client.delete_prefix(b"/")
    await client.put(b"/keys/1", b"one")
    assert (await client.put(b"/keys/1", b"two", prev_kv=True)).prev_kv.value == b"one"
    found = await client.get(b"/keys/1")
    assert (found.value, found.version) == (b"two", 2)
    assert await client.get(b"/none") is None
    assert [pair.key for pair in await client.get_prefix(b"/keys/")] == [b"/keys/1"]
    assert await client.replace(b"/keys/1", b"two", b"three")
    assert await client.delete(b"/keys/1")


async def transactions(client: aetcd.Client) -> None:
    of = client.transactions
    is_free = [of.create(b"/txn") == 0]
    is_done, _ = await client.transaction(is_free, [of.put(b"/txn", b"mine")], [])
    assert is_done
    is_done, results = await client.transaction(is_free, [], [of.get(b"/txn"), of.delete(b"/txn")])
    assert not is_done
    assert results[0][0][0] == b"mine"


async def watches(client: aetcd.Client) -> None:
    watch = await client.watch_prefix(b"/watches/")
    first = (await client.put(b"/watches/1", b"a")).header.revision
    await client.delete(b"/watches/1")
    seen = []
    async for event in watch:
        seen.append((event.kind, event.kv.key))
        if len(seen) == 2:
            await watch.cancel()
            break
    assert seen == [(aetcd.EventKind.PUT, b"/watches/1"), (aetcd.EventKind.DELETE, b"/watches/1")]
    await client.compact(first + 1)
    with pytest.raises(aetcd.RevisionCompactedError):
        await anext(aiter(await client.watch(b"/watches/1", start_revision=first)))


async def leases(client: aetcd.Client) -> None:
    lease = await client.lease(60)
    await client.put(b"/leased", b"", lease=lease)
    assert (await lease.refresh()).TTL == 60
    assert await lease.granted_ttl() == 60
    assert list(await lease.keys()) == [b"/leased"]
    with pytest.raises(aetcd.DuplicateLeaseError):
        await client.lease(60, lease.id)
    await lease.revoke()
    assert await client.get(b"/leased") is None


async def locks(client: aetcd.Client) -> None:
    first = client.lock(b"/lock", ttl=60)
    second = client.lock(b"/lock", ttl=60)
    assert await first.acquire()
    assert not await second.acquire(timeout=1)
    waiting = asyncio.create_task(second.acquire(timeout=TIMEOUT_S))
    await asyncio.sleep(0.2)
    assert not waiting.done()
    assert await first.release()
    assert await waiting
    assert await second.is_acquired()
    assert await second.release()


async def members(client: aetcd.Client) -> None:
    known = [member.id async for member in client.members()]
    assert (await client.status()).leader.id in known
    assert [alarm async for alarm in client.list_alarms()] == []


class Nodes:
    """This client connects to one node, so the program itself switches to the next when that node is gone."""

    def __init__(self, addresses: list[str]) -> None:
        self._addresses = cycle(addresses)
        self._client = connect(next(self._addresses), TRY_S)

    async def ask[Answer](self, call: Callable[[aetcd.Client], Awaitable[Answer]]) -> Answer:
        while True:
            try:
                return await call(self._client)
            except (aetcd.ClientError, aetcd.rpc.AioRpcError) as error:
                print(f"goes on elsewhere after {error!r}", flush=True)
            await self._client.close()
            await asyncio.sleep(PAUSE_S)
            self._client = connect(next(self._addresses), TRY_S)


async def follow(nodes: Nodes, key: bytes, revision: int) -> None:
    """Print all values, starting at a revision."""

    async def take(client: aetcd.Client) -> None:
        nonlocal revision
        async for event in await client.watch(key, start_revision=revision):
            print(f"saw {event.kv.value.decode()}", flush=True)
            revision = event.kv.mod_revision + 1

    await nodes.ask(take)


async def keep(nodes: Nodes, lease: int) -> None:
    while True:
        await nodes.ask(lambda client: client.refresh_lease(lease))
        await asyncio.sleep(1)


async def failovers(addresses: list[str]) -> None:
    nodes = Nodes(addresses)
    lock = await nodes.ask(lambda client: held(client, b"/failovers/lock"))
    revision = (await nodes.ask(lambda client: client.put(b"/failovers", b""))).header.revision + 1
    others = [
        asyncio.create_task(keep(Nodes(addresses), lock.lease.id)),
        asyncio.create_task(follow(Nodes(addresses), b"/failovers", revision)),
    ]
    print("watching", flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        value = line.rstrip().encode()
        await nodes.ask(lambda client, value=value: client.put(b"/failovers", value))
    assert (await nodes.ask(lambda client: client.get(lock.key))).value == lock.uuid, "the lock is held"
    for task in others:
        task.cancel()
    await nodes.ask(lambda client: client.revoke_lease(lock.lease.id))


async def held(client: aetcd.Client, key: bytes) -> aetcd.locks.Lock:
    lock = client.lock(key, ttl=30)
    assert await lock.acquire()
    return lock


async def main(address: str, *others: str) -> None:
    async with connect(address) as client:
        for step in (keys, transactions, watches, leases, locks, members):
            await step(client)
    if others:
        await failovers([address, *others])


asyncio.run(main(*sys.argv[1].split(",")))
