"""Short scenarios about sessions and what they own. They have the form of `nodes.scenarios`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import trio

import coord
from coord.client import clock, op
from coord.client.client import Client
from coord.client.recipes.lock.lock import Lock
from coord.client.recipes.session import Session
from coord.errors import CoordError, LockLost, LockTimeout, LockUnreachable
from coord.testing.cluster import Cluster
from simulators.nodes.scenarios.safety import Scenario
from simulators.programs.beliefs import Belief, Margin, Observer

TTL_S: Final = 5
LOCK: Final = "lock"
HOLDER: Final = "holder"


async def an_acknowledgement_is_late(cluster: Cluster) -> None:
    """S20, S24: a renewal that is acknowledged late counts from when it was sent.

    The next owner does not overlap with the first.
    """
    observer = Observer(lambda what, **fields: None)
    held = trio.Event()
    sessions: list[Session] = []

    async def hold() -> None:
        async with cluster.client(timeout=4.0) as client, client.session(TTL_S) as session, session.lock(LOCK) as lock:
            sessions.append(session)
            observer.running[HOLDER] = HOLDER
            observer.enter(Belief(lock, LOCK, "lock", HOLDER))
            held.set()
            await trio.sleep_forever()

    cluster.launch(HOLDER, _suppressing, hold)
    await held.wait()
    for name in cluster.names:
        cluster.slow(name, HOLDER, 1.5)
    await cluster.advance(2 * TTL_S)
    (session,) = sessions
    assert not session.is_lost, "answers that are late by less than a TTL cost no session"
    await _until_renewed(session)
    for name in cluster.names:
        cluster.cut(HOLDER, name)
        cluster.cut(name, HOLDER)
    async with cluster.client() as client, client.session(TTL_S) as other, other.lock(LOCK, wait=4 * TTL_S) as lock:
        observer.running["next"] = "next"
        observer.enter(Belief(lock, LOCK, "lock", "next"))
    assert not observer.violations, observer.violations[0]


async def a_holder_takes_its_margin_to_stop(cluster: Cluster) -> None:
    """S24: nobody owns for a margin after the holder was told, whether or not its link comes back meanwhile."""
    for heals in (False, True):
        await _cut_off_with_margin(cluster, f"{HOLDER}{int(heals)}", heals=heals)


async def _cut_off_with_margin(cluster: Cluster, holder: str, *, heals: bool) -> None:
    margin_s = 4 * TTL_S
    observer = Observer(lambda what, **fields: None, running={holder: holder, "next": "next"})
    held = trio.Event()
    told_at: list[float] = []

    async def hold() -> None:
        async with cluster.client() as client, client.session(TTL_S, margin=margin_s) as session:
            with suppress(LockLost):
                async with session.lock(LOCK) as lock:
                    observer.enter(
                        Belief(lock, LOCK, "lock", holder, margin=Margin(margin_s, session._holder.lease_deadline))
                    )
                    held.set()
                    try:
                        await trio.sleep_forever()
                    finally:
                        told_at.append(trio.current_time())
                        if heals:
                            cluster.heal()
                        with trio.CancelScope(shield=True):
                            await trio.sleep(margin_s)

    program = cluster.launch(holder, hold)
    await held.wait()
    await cluster.advance(TTL_S)
    for name in cluster.names:
        cluster.cut(holder, name)
        cluster.cut(name, holder)
    async with cluster.client() as client, client.session(TTL_S) as other, other.lock(LOCK, wait=2 * margin_s) as lock:
        observer.enter(Belief(lock, LOCK, "lock", "next"))
        assert not observer.violations, observer.violations[0]
        assert trio.current_time() >= told_at[0] + margin_s, "the holder was told late"
    await program.ended.wait()


async def the_holders_machine_sleeps(cluster: Cluster) -> None:
    """S24: the machine wakes up. Its monotonic clock has not counted the time."""
    observer = Observer(lambda what, **fields: None)
    machine = _Machine()

    async def hold() -> None:
        async with (
            # With the real clock itself, a watchdog thread would read the virtual time.
            cluster.client(clock=lambda: clock.boot_time()) as client,
            client.session(TTL_S) as session,
            session.lock(LOCK) as lock,
        ):
            observer.running[HOLDER] = HOLDER
            observer.enter(Belief(lock, LOCK, "lock", HOLDER))
            await trio.sleep_forever()

    real, clock.time = clock.time, machine  # type: ignore[assignment, attr-defined]
    try:
        cluster.launch(HOLDER, _suppressing, hold)
        await cluster.advance(1.0)
        cluster.pause(HOLDER)
        machine.slept_s = 4.0 * TTL_S
        async with cluster.client() as client, client.session(TTL_S) as other, other.lock(LOCK, wait=4 * TTL_S) as lock:
            observer.running["next"] = "next"
            observer.enter(Belief(lock, LOCK, "lock", "next"))
    finally:
        clock.time = real  # type: ignore[attr-defined]
    assert not observer.violations, observer.violations[0]


class _Machine:
    """The clocks of a machine. One counts the time of sleep, and the other does not."""

    slept_s = 0.0

    def clock_gettime(self, which: int) -> float:
        return trio.current_time() if which == clock.BOOT_TIME else self.monotonic()

    def monotonic(self) -> float:
        return trio.current_time() - self.slept_s


async def a_retried_write_is_answered_from_the_record(cluster: Cluster) -> None:
    """S20: the write created a key, which has been deleted since. Another program has the lock."""
    owners: list[str] = []

    async def lock() -> None:
        async with cluster.client(timeout=20.0) as client, client.session(60) as session:
            await trio.sleep(1.0)
            async with session.lock(LOCK):
                owners.append(HOLDER)

    program = cluster.launch(HOLDER, _suppressing, lock)
    await cluster.advance(0.9)
    for name in cluster.names:
        cluster.cut(name, HOLDER)
    await cluster.advance(0.3)
    async with cluster.client() as client, client.session(60) as session:
        assert await client.delete(LOCK + "/", prefix=True) == 1, "its write has not arrived"
        async with session.lock(LOCK):
            for name in cluster.names:
                cluster.reset(name, HOLDER)
            cluster.heal()
            await cluster.advance(5.0)
            assert not owners, "it owns the lock by a key that is gone"
    await program.ended.wait()


async def the_node_of_a_session_stalls(cluster: Cluster) -> None:
    """S30: the session makes no other call that would show its client the failure."""
    async with cluster.client(HOLDER) as client, client.session(TTL_S) as session:
        await cluster.advance(2.0)
        for _ in cluster.names:
            active = client._core.active
            assert active is not None
            silent = active.endpoint.host
            cluster.pause(silent)
            await cluster.advance(2 * TTL_S)
            session.check()
            cluster.resume(silent)
            await cluster.advance(TTL_S)
        # Silent to the client alone: no new leader tells it to move.
        assert client._core.active is not None
        cluster.cut(client._core.active.endpoint.host, HOLDER)
        await cluster.advance(2 * TTL_S)
        session.check()
        cluster.heal()


async def a_wait_that_times_out_leaves_no_key(cluster: Cluster) -> None:
    """S26: the key is gone when the call returns, and the next program need not wait for it."""
    async with (
        cluster.client() as one,
        cluster.client("other") as other,
        one.session(60) as holding,
        other.session(60) as waiting,
        holding.lock(LOCK),
    ):
        for wait in (0.0, 0.001, 0.01, 0.5):
            try:
                async with waiting.lock(LOCK, wait=wait):
                    raise AssertionError("two own the lock")
            except LockTimeout, LockUnreachable:
                _assert_no_contender(cluster, waiting)
        for delay_s in (0.001, 0.003, 0.006, 0.01, 0.02, 0.1):
            with trio.move_on_after(delay_s):
                async with waiting.lock(LOCK):
                    raise AssertionError("two own the lock")
            _assert_no_contender(cluster, waiting)


async def a_late_put_is_fenced(cluster: Cluster) -> None:
    """S27: the put of a former owner arrives after the next owner has written."""
    await _write_late(cluster, lambda client, lock: client.put("effect", b"late", fence=lock))


async def a_late_transaction_is_fenced(cluster: Cluster) -> None:
    """S27: neither branch runs."""
    put = op.put("effect", b"late")
    await _write_late(
        cluster,
        lambda client, lock: client.txn(when=[coord.version("effect") == 0], then=[put], orelse=[put], fence=lock),
    )


async def _write_late(cluster: Cluster, write_under: Callable[[Client, Lock], Awaitable[object]]) -> None:
    async def write() -> None:
        async with cluster.client(timeout=60) as client, client.session(TTL_S) as session, session.lock(LOCK) as lock:
            await trio.sleep(1.0)
            await write_under(client, lock)

    cluster.launch(HOLDER, _suppressing, write)
    await cluster.advance(0.8)
    for name in cluster.names:
        cluster.slow(HOLDER, name, 0.5)
    await cluster.advance(0.4)
    cluster.pause(HOLDER)
    async with cluster.client() as client, client.session(TTL_S) as session:
        async with session.lock(LOCK) as lock:
            await client.put("effect", b"next", fence=lock)
        cluster.resume(HOLDER)
        await cluster.advance(5.0)
        pair = await client.get("effect")
    assert pair is not None
    assert pair.value == b"next", f"the effect is that of the {pair.value.decode()} one"


async def an_instance_outlives_its_session(cluster: Cluster) -> None:
    """S28: the program goes on, and the instance is registered again."""
    ended: list[str] = []

    async def serve() -> None:
        try:
            async with cluster.client() as client, client.session(TTL_S) as session, session.register("api", "here"):
                await trio.sleep_forever()
        finally:
            ended.append("too early")

    cluster.launch(HOLDER, serve)
    async with cluster.client() as client:
        await cluster.advance(1.0)
        assert await _addresses(client) == ["here"]
        cluster.pause(HOLDER)
        await cluster.advance(3 * TTL_S)
        assert await _addresses(client) == []
        cluster.resume(HOLDER)
        await cluster.advance(TTL_S)
        assert await _addresses(client) == ["here"], "it has not come back"
    assert not ended


async def a_session_is_closed_in_an_outage(cluster: Cluster) -> None:
    """The only candidate of an election loses its session in an outage. It does not wait behind its own dead key."""
    ttl_s = 4 * TTL_S
    terms: list[float] = []

    @coord.elected(LOCK, ttl=ttl_s)
    async def lead(_client: Client, _leadership: object) -> None:
        terms.append(trio.current_time())
        await trio.sleep_forever()

    async with cluster.client(HOLDER) as client, trio.open_nursery() as nursery:
        nursery.start_soon(lead, client)
        await cluster.advance(TTL_S)
        assert len(terms) == 1
        for name in cluster.names:
            await cluster.kill(name)
        await cluster.advance(2 * ttl_s)
        for name in cluster.names:
            await cluster.start(name)
        await cluster.leader()
        await cluster.advance(ttl_s / 2)
        assert len(terms) > 1, "the candidate waits behind its own dead key"
        nursery.cancel_scope.cancel()


async def a_program_is_cancelled_from_outside(cluster: Cluster) -> None:
    """S26: a scope around the client cancels the program first.

    The session is closed, and the taken item is not lost.
    """
    taken: list[bytes] = []

    async def take(client: Client) -> None:
        taken.append(await client.queue("jobs").get())

    async with cluster.client() as other:
        with trio.CancelScope() as outer:
            async with cluster.client(HOLDER) as client, client.session(TTL_S) as session, session.lock(LOCK):
                # A client's first use of a queue takes more requests.
                await client.queue("jobs").put(b"job")
                for name in cluster.names:
                    cluster.slow(name, HOLDER, 0.2)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(take, client)
                    # The item is found, and is being taken.
                    await trio.sleep(0.3)
                    outer.cancel()
        assert outer.cancelled_caught
        assert (await other.lease_time_to_live(session.lease)).ttl_s == -1, "not left to expire"
        assert taken == [b"job"]
        left = [pair.key async for pair in other.range("", prefix=True)]
        assert left == [b"jobs~coord-queue"], "a contender, or the item"


SCENARIOS: Final[dict[str, Scenario]] = {
    scenario.__name__: scenario
    for scenario in (
        an_acknowledgement_is_late,
        the_holders_machine_sleeps,
        a_holder_takes_its_margin_to_stop,
        a_retried_write_is_answered_from_the_record,
        the_node_of_a_session_stalls,
        a_wait_that_times_out_leaves_no_key,
        a_late_put_is_fenced,
        a_late_transaction_is_fenced,
        an_instance_outlives_its_session,
        a_session_is_closed_in_an_outage,
        a_program_is_cancelled_from_outside,
    )
}


async def _suppressing(main: Callable[[], Awaitable[None]]) -> None:
    try:
        await main()
    except CoordError:
        return


async def _until_renewed(session: Session) -> None:
    before = session._holder.lease_deadline.expires_at
    while session._holder.lease_deadline.expires_at == before:  # noqa: ASYNC110  # virtual time
        await trio.sleep(0.01)


def _assert_no_contender(cluster: Cluster, session: Session) -> None:
    leader = cluster.leader_now()
    assert leader is not None
    assert not cluster.node(leader).machine.lease_keys(session.lease), "a key is left of a wait that is over"


async def _addresses(client: Client) -> list[str]:
    async with client.discover("api") as api:
        return [instance.address for instance in api]
