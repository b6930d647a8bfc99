"""A program that runs with the client of the last release too: `release_program.py MODE ENDPOINTS NAME`.

`once` makes each kind of call. `live` holds a lock and a session, and writes and watches until its input ends. It
checks that nothing is missed, doubled or lost.
"""

from __future__ import annotations

import sys
from collections import defaultdict

import trio

import coord

TIMEOUT_S = 30.0
PAIRS = 1_500
TTL_S = 15
"""The test takes longer than this, so a lock that is not renewed is lost during the test."""
WRITERS = 3
PAUSE_S = 0.01
GAP_S_MAX = 10.0
"""The longest time between two acknowledged writes. On an idle machine, a change of leader takes a tenth of it."""


async def use_keys(client: coord.Client, name: str) -> None:
    revision = await client.put(f"{name}/a", b"1")
    pair = await client.get(f"{name}/a")
    assert pair is not None
    assert (pair.value, pair.mod_revision) == (b"1", revision)
    swapped = await client.txn(
        when=[coord.value(f"{name}/a") == b"1"],
        then=[coord.op.put(f"{name}/a", b"2"), coord.op.get(f"{name}/a")],
        orelse=[coord.op.get(f"{name}/a")],
    )
    assert swapped.succeeded
    read = swapped.responses[1]
    assert isinstance(read, coord.RangeResponse)
    assert read.kvs[0].value == b"2"
    past = await client.get(f"{name}/a", revision=revision)
    assert past is not None
    assert past.value == b"1"
    assert await client.delete(f"{name}/a") == 1


async def read_much(client: coord.Client, name: str) -> None:
    value = bytes(2_000)
    await client.put_many({f"{name}/many/{number:05}": value for number in range(PAIRS)})
    whole = await client.range_response(f"{name}/many/", prefix=True)
    assert (len(whole.kvs), whole.count, whole.more) == (PAIRS, PAIRS, False)
    assert [pair async for pair in client.range(f"{name}/many/", prefix=True, page=400)] == whole.kvs
    assert await client.delete(f"{name}/many/", prefix=True) == PAIRS


async def watch_some(client: coord.Client, name: str) -> None:
    async with client.watch(f"{name}/seen/", prefix=True) as kept:
        with trio.move_on_after(0.1) as scope:
            async with client.watch(f"{name}/seen/", prefix=True) as cancelled:
                async for _ in cancelled:
                    raise AssertionError("nothing was written")
        assert scope.cancelled_caught
        first = await client.put(f"{name}/seen/1", b"")
        await client.compact(first)
        last = await client.put(f"{name}/seen/2", b"")
        assert [(await anext(kept)).revision, (await anext(kept)).revision] == [first, last]
        assert await kept.request_progress() >= last
    async with client.watch(f"{name}/seen/", prefix=True, since=last) as again:
        assert (await anext(again)).revision == last


async def use_leases(client: coord.Client, name: str) -> None:
    lease = await client.lease_grant(30)
    await client.put(f"{name}/leased", b"", lease=lease.id)
    await client.lease_keep_alive_once(lease.id)
    assert (await client.lease_time_to_live(lease.id, keys=True)).keys == [f"{name}/leased".encode()]
    assert lease.id in await client.leases()
    await client.lease_revoke(lease.id)
    assert await client.get(f"{name}/leased") is None
    async with client.session(ttl=10) as session, session.lock(f"{name}/lock", wait=10) as lock:
        await client.put(f"{name}/locked", b"", fence=lock)


def use_threads_client(endpoints: str, name: str) -> None:
    with coord.connect_sync(endpoints, timeout=TIMEOUT_S) as client:
        with client.watch(f"{name}/blocking") as watch:
            revision = client.put(f"{name}/blocking", b"1")
            assert watch.next(timeout=TIMEOUT_S).revision == revision
        with client.session(ttl=10) as session, session.lock(f"{name}/lock", wait=10) as lock:
            client.put(f"{name}/blocking", b"2", fence=lock)
        assert [pair.value for pair in client.range(f"{name}/blocking", prefix=True)] == [b"2"]
        members = client.member_list().members
        for endpoint in endpoints.split(","):
            status = client.status(endpoint)
            assert status.leader_id in {member.id for member in members}
            assert not status.errors
            assert client.health(endpoint).is_healthy
        assert not client.alarms().alarms


async def once(endpoints: str, name: str) -> None:
    async with coord.connect(endpoints, timeout=TIMEOUT_S) as client:
        for use in (use_keys, read_much, watch_some, use_leases):
            await use(client, name)
    await trio.to_thread.run_sync(use_threads_client, endpoints, name)


async def live(endpoints: str, name: str) -> None:
    """Let several writers count, each in its own key, and check that each count arrives once and in order."""
    acknowledged: dict[bytes, list[int]] = defaultdict(list)
    gaps_s: list[float] = []
    seen: dict[bytes, list[int]] = defaultdict(list)
    end = trio.Event()

    async def count(key: str, lock: coord.Lock) -> None:
        while not end.is_set():
            value = b"%d" % (len(acknowledged[key.encode()]) + 1)
            began = trio.current_time()
            acknowledged[key.encode()].append(await client.put(key, value, fence=lock))
            gaps_s.append(trio.current_time() - began)
            await trio.sleep(PAUSE_S)

    async with (
        coord.connect(endpoints, timeout=TIMEOUT_S) as client,
        client.session(ttl=TTL_S) as session,
        session.lock(f"held/{name}", wait=10) as lock,
        client.watch(f"count/{name}/", prefix=True) as watch,
    ):
        await client.put(f"session/{name}", b"", lease=session.lease)
        async with trio.open_nursery() as writers:
            for number in range(WRITERS):
                writers.start_soon(count, f"count/{name}/{number}", lock)
            print("lives", flush=True)
            await trio.to_thread.run_sync(sys.stdin.read)
            end.set()
        last = max(revisions[-1] for revisions in acknowledged.values())
        async for batch in watch:
            for event in batch.events:
                seen[event.kv.key].append(event.kv.mod_revision)
                assert event.kv.value == b"%d" % event.kv.version == b"%d" % len(seen[event.kv.key])
            if batch.revision >= last:
                break
        assert seen == acknowledged
        assert max(gaps_s) < GAP_S_MAX
        mine = await client.get(f"session/{name}")
        assert mine is not None
        assert mine.lease == session.lease


if __name__ == "__main__":
    trio.run({"once": once, "live": live}[sys.argv[1]], *sys.argv[2:])
