"""Each recipe at each limit of its user, and at a full quota: what outlasts an outage outlasts these too (S53)."""

from __future__ import annotations

import json
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass

import pytest
import trio
from attrs import define

from coord.cli.commands.services.render import renderer
from coord.cli.daemon_status import UNREACHABLE, Status
from coord.client.client import Client
from coord.client.core.retry import TIMEOUT_DEFAULT_S
from coord.client.recipes.session import Session
from coord.errors import LockUnreachable, ResourceExhausted
from coord.protocol.access.user_limits import NO_LIMITS, limit_text
from coord.protocol.ops import Method, Op
from tests.cli.commands.services.dns.test_dns import serving
from tests.client.recipes.blocking_rig import a_client, served
from tests.node.clients.test_limiter import Team, play

LIMITS = (*NO_LIMITS._fields, "quota")
LONG_S = 3 * TIMEOUT_DEFAULT_S
SHORT_S = TIMEOUT_DEFAULT_S / 2


async def reach(team: Team, limit: str, stack: AsyncExitStack) -> None:
    """Put the user at a limit, where it stays until `lift`."""
    root = team.root
    if limit == "quota":
        await root.put("s/full", b"")
        await root.quota_set("s/", bytes_max=1, keys_max=1)
    elif limit == "requests":
        await root.user_limit("ann", requests_per_s=1)
        team.cluster.node("n1").limiter._account("ann").requests.tokens = -1000
    elif limit == "write_bytes":
        await root.user_limit("ann", write_bytes_per_s=1)
        await team.ann.put("large", bytes(1000))
    else:
        await root.user_limit("ann", **{limit: 1})
        await stack.enter_async_context(team.ann.watch("k"))
        with suppress(ResourceExhausted):
            await team.ann.lease_grant(600)


async def lift(team: Team, limit: str) -> None:
    if limit == "quota":
        await team.root.quota_remove("s/")
    await team.root.user_limit("ann", requests_per_s=0, write_bytes_per_s=0, leases=0, watches=0, connections=0)


@define
class Program:
    """A recipe calls `meet_limit` when it has what it needs before. `other` is a client without limits."""

    client: Client
    session: Session
    other: Client
    meet_limit: object
    nursery: trio.Nursery

    def later(self, call, *arguments) -> None:
        async def run() -> None:
            await trio.sleep(2)
            await call(*arguments)

        self.nursery.start_soon(run)

    async def add_instance(self) -> None:
        lease = (await self.other.lease_grant(600)).id
        await self.other.put(f"s/api/instance/{lease:x}", json.dumps({"address": "10.0.0.1:80"}).encode(), lease=lease)


async def lock(p):
    await p.meet_limit()
    async with p.session.lock("s/lock"), p.session.write_lock("s/rw"), p.session.semaphore("s/some", 2):
        pass


async def lock_of_client(p):
    await p.meet_limit()
    async with p.client.lock("s/a", "s/b"), p.client.read_lock("s/rw"), p.client.semaphore("s/some", 2):
        pass


async def held_lock(p):
    async with p.session.lock("s/lock") as held:
        await p.meet_limit()
        await trio.sleep(LONG_S - 2)
        assert not held.is_lost
    assert not (await p.other.locks()).locks


async def session(p):
    await p.meet_limit()
    async with p.client.session():
        pass


async def election(p):
    await p.meet_limit()
    async with p.session.lead("s/leader"):
        pass


async def proclaim(p):
    async with p.session.lead("s/leader") as leader:
        await p.meet_limit()
        await leader.proclaim(b"new")


async def observe(p):
    await p.meet_limit()
    async with p.client.observe("s/leader") as owners, p.other.session() as rival, rival.lead("s/leader"):
        while await anext(owners) is None:
            pass


async def barrier(p):
    await p.other.barrier("s/gate").hold()
    await p.meet_limit()
    p.later(p.other.barrier("s/gate").release)
    await p.client.barrier("s/gate").wait()


async def hold_barrier(p):
    await p.meet_limit()
    assert await p.client.barrier("s/gate").hold(lease=p.session.lease)


async def double_barrier(p):
    async def meet():
        async with p.other.session() as rival, rival.double_barrier("s/both", 2):
            await trio.sleep(1)

    await p.meet_limit()
    p.later(meet)
    async with p.session.double_barrier("s/both", 2):
        pass


async def leave_double_barrier(p):
    async with p.session.double_barrier("s/alone", 1):
        await p.meet_limit()


async def put(p):
    await p.meet_limit()
    await p.client.queue("mail").put(b"item")
    assert (await p.other.queue("mail").counts()).waiting == 1


async def get(p):
    await p.other.queue("s/mail").put(b"item")
    await p.meet_limit()
    assert await p.client.queue("s/mail").get() == b"item"


async def claim(p):
    await p.other.queue("s/mail").put(b"item")
    await p.meet_limit()
    async with p.client.queue("s/mail").claim(p.session) as item:
        assert item.attempt == 1
    assert (await p.other.queue("s/mail").counts()).running == 0


async def hand_back(p):
    await p.other.queue("s/mail").put(b"item")
    async with p.client.queue("s/mail").claim(p.session) as item:
        await p.meet_limit()
        await item.hand_back()
    await p.session.close()
    async with p.other.session() as rival, p.other.queue("s/mail").claim(rival) as item:
        assert item.attempt == 1, "a deploy at a limit uses no attempt"


async def failed_item(p):
    queue = p.client.queue("s/mail")
    await queue.put(b"item")
    with suppress(ZeroDivisionError):
        async with queue.claim(p.session, retry_delays=[1]):
            await p.meet_limit()
            raise ZeroDivisionError
    async with p.other.session() as rival, p.other.queue("s/mail").claim(rival) as item:
        assert item.attempt == 2


async def job(p):
    async def work(_):
        runs.append(1)

    runs = []
    await p.meet_limit()
    for _ in range(2):
        await p.session.once("s/job", work, id="1")
    assert runs == [1]


async def end_of_job(p):
    await p.session.once("s/job", lambda _: p.meet_limit(), id="1")
    assert [run.status for run in await p.other.runs("s/job")] == ["succeeded"]


async def stop_after_job(p):
    with trio.move_on_after(2):
        await p.session.once("s/job", lambda _: p.meet_limit(), id="1")
    await p.session.close()
    assert [run.status for run in await p.other.runs("s/job")] == ["succeeded"], "a deploy at a limit repeats no run"


async def partitions(p):
    async def work(_):
        await p.session.close()

    await p.meet_limit()
    await p.session.partitions("s/group", ["one"], work)


async def registration(p):
    await p.meet_limit()
    async with p.session.register("s/api", "10.0.0.1:80") as registered:
        await registered.wait_registered()


async def discovery(p):
    await p.meet_limit()
    async with p.client.discover("s/api") as view:
        p.later(p.add_instance)
        assert len(await view.changed()) == 1


@dataclass(frozen=True)
class Tuning:
    rate: int = 1


async def settings(p):
    await p.other.put("s/tuning/rate", b"1")
    await p.meet_limit()
    async with p.client.settings("s/tuning", Tuning) as view:
        p.later(p.other.put, "s/tuning/rate", b"2")
        assert (await view.changed()).rate == 2


async def supervisor(p):
    async def work(held):
        await seen.send(type(held))

    seen, ended = trio.open_memory_channel(10)
    await p.other.queue("s/mail").put(b"item")
    await p.meet_limit()
    running = p.client.supervisor()
    running.queue("s/mail", work)
    running.partitions("s/group", ["one"], work)
    running.job("s/job", work, every="1h")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(running.run)
        kinds = set()
        while len(kinds) < 3:
            kinds.add(await ended.receive())
        running.stop()


async def dns(p):
    await p.add_instance()
    await p.meet_limit()
    said = []
    async with serving(p.client, said.append, b"s/") as answer:
        while True:
            if await answer("api") != "SERVFAIL":
                break
            await trio.sleep(1)
    assert not [line for line in said if UNREACHABLE in line]


async def render(p):
    class File:
        changed_at = 0.0
        reloaded = trio.Event()

        async def retry(self, _):
            pass

        async def update(self, content):
            if content == b"2":
                scope.cancel()

    @asynccontextmanager
    async def connection():
        yield p.client

    await p.other.put("s/rate", b"1")
    await p.meet_limit()
    p.later(p.other.put, "s/rate", b"2")
    with trio.CancelScope() as scope:
        await renderer.keep_rendering(connection(), File(), File(), 0, print)


async def render_without_thread(reads, _):
    return (await reads._read(b"s/rate", False))[0].value


WAITING = (
    lock, lock_of_client, held_lock, election, proclaim, barrier, double_barrier, leave_double_barrier, get, claim,
    hand_back, failed_item, job, end_of_job, stop_after_job, partitions, registration, supervisor, dns, render,
)  # fmt: skip
"""These wait through an outage of any length."""
TIMED = (session, observe, hold_barrier, put, discovery, settings)
"""These begin with a call that has the client's timeout."""
NEEDS = {
    "leases": {lock_of_client, supervisor, session},
    "watches": set(),
    "quota": {double_barrier},
}
"""Only these recipes have to wait until such a limit is lifted. The others go on meanwhile."""


@pytest.mark.slow
@pytest.mark.nightly_but(39)
@pytest.mark.parametrize("limit", LIMITS)
@pytest.mark.parametrize("recipe", [*WAITING, *TIMED])
def test_a_recipe_waits_through_a_limit(recipe, limit, monkeypatch):
    monkeypatch.setattr(renderer.Reads, "render", render_without_thread)
    lasts_s = SHORT_S if recipe in TIMED and recipe in NEEDS.get(limit, TIMED) else LONG_S

    async def scenario(team):
        async def meet_limit():
            await reach(team, limit, stack)
            if recipe in NEEDS.get(limit, [recipe]):
                nursery.start_soon(lift_later)

        async def lift_later():
            await trio.sleep(lasts_s)
            await lift(team, limit)

        async with team.connect() as client, client.session() as own, trio.open_nursery() as nursery:
            stack = AsyncExitStack()
            with trio.fail_after(lasts_s + 20):
                await recipe(Program(client, own, team.root, meet_limit, nursery))
            await stack.aclose()
            nursery.cancel_scope.cancel()

    play(scenario)


@pytest.mark.parametrize("recipe", TIMED)
def test_a_call_with_a_timeout_names_the_limit_that_outlasts_it(recipe, caplog):
    async def scenario(team):
        async with team.ann.session() as own:
            began = trio.current_time()
            with pytest.raises(ResourceExhausted, match="limit of 1 requests"):
                await recipe(Program(team.ann, own, team.root, lambda: reach(team, "requests", None), None))
            assert TIMEOUT_DEFAULT_S - 1.5 < trio.current_time() - began < TIMEOUT_DEFAULT_S + 0.1

    play(scenario)
    assert caplog.text.count("a call is waiting for the cluster: coord: too many requests") == 1


def test_a_lock_of_the_client_names_the_limit_of_leases_at_its_deadline():
    async def scenario(team):
        await team.ann.lease_grant(600)
        with pytest.raises(LockUnreachable, match="limit of 1 leases"):
            async with team.ann.lock("lock", wait=2):
                pass

    play(scenario, leases=1)


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["requests", "watches", "connections"])
def test_watches_resume_at_a_limit_after_a_restart_of_their_member(limit):
    async def scenario(team):
        async with team.connect() as second, team.ann.watch("k") as one, second.watch("k") as other:
            await team.root.user_limit("ann", **{"requests_per_s" if limit == "requests" else limit: 1})
            await team.cluster.stop("n1")
            await team.cluster.start("n1")
            await team.root.put("k", b"meanwhile")
            await trio.sleep(LONG_S)
            assert one.is_live + other.is_live == (2 if limit == "requests" else 1)
            await lift(team, limit)
            with trio.fail_after(10):
                assert [(await anext(watch)).events[0].kv.value for watch in (one, other)] == [b"meanwhile"] * 2

    play(scenario)


@pytest.mark.slow
def test_a_watch_that_a_full_member_refuses_resumes_at_another():
    async def scenario(team):
        cluster = team.cluster
        full = await cluster.leader()
        lost, free = (name for name in cluster.names if name != full)
        await cluster.stop(free)
        async with (
            team.connect(node=full, follow_members=False) as first,
            first.watch("k"),
            cluster.client("moving", user="ann", password="secret") as moving,
            moving.watch("k") as watch,
        ):
            await cluster.start(free)
            await team.root.user_limit("ann", watches=1)
            await team.root.close_clients(user="ann")
            await cluster.stop(lost)
            await trio.sleep(LONG_S)
            assert watch.is_live

    play(scenario, 3)


def test_a_rendering_with_a_refused_watch_reports_that_once():
    async def scenario(team):
        said = []
        status = Status(said.append, "well again")
        for _ in range(3):
            reads = renderer.Reads(team.ann)
            for key in (b"a", b"b"):
                await reads._read(key, False)
            await reads.changed(trio.Event(), status)
        assert len(said) == 1
        assert "limit of 1 watches" in said[0]

    play(scenario, watches=1)


@pytest.mark.slow
@pytest.mark.parametrize(("workers", "share"), [(1, 0.45), (4, 0.8)])
def test_a_stream_of_small_items_starves_no_worker(workers, share):
    """Each writer gets the same number of turns. So one worker does half of what two producers put, and four do all."""

    async def scenario(team):
        async def produce():
            while True:
                await team.ann.queue("mail").put(bytes(500))
                counts["put"] += 1

        async def work(_):
            counts["done"] += 1

        counts = {"put": 0, "done": 0}
        team.owe(0)
        running = team.ann.supervisor()
        running.queue("mail", work, concurrency=workers)
        with trio.move_on_after(20):
            async with trio.open_nursery() as nursery:
                for task in (produce, produce, running.run):
                    nursery.start_soon(task)
        assert counts["done"] >= share * counts["put"]
        assert counts["put"] + counts["done"] >= 40, "takes that lose a race use none of the rate"

    play(scenario, write_bytes_per_s=2048)


def test_the_blocking_client_waits_through_a_limit_too(monkeypatch):
    def refusing_once(name, codes):
        def call(*arguments):
            if (code := arguments[-2]) in codes:
                codes.remove(code)
                raise ResourceExhausted(limit_text("ann", "requests", 1))
            return serve(*arguments)

        serve = getattr(node, name)
        monkeypatch.setattr(node, name, call)

    monkeypatch.setattr("coord.client.recipes.runner.PAUSE_S", 0)
    monkeypatch.setattr("coord.client.recipes.cache.range_cache.PAUSE_S", 0)
    with served() as (node, listener), a_client(listener, timeout=60) as client:
        refusing_once("guarded", writes := {Op.LEASE_GRANT})
        refusing_once("ask", reads := {Method.RANGE})
        with client.session(), client.observe("leader") as owners:
            assert next(owners) is None
        assert not writes | reads

        def refuse_watch(*_):
            raise ResourceExhausted(limit_text("ann", "watches", 1))

        monkeypatch.setattr("coord.client.watch.Watch.__aenter__", refuse_watch)
        with client.observe("leader") as owners:
            assert owners.is_stale
