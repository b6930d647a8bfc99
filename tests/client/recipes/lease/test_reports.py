"""A holder that has lost its session tells the cluster why, and its own error names a refusal."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from random import Random
from typing import Any

import pytest
import trio

from coord import __version__
from coord.client.client import connect
from coord.client.recipes.lease import reports
from coord.errors import (
    ApiError,
    ConnectionCause,
    LockLost,
    OwnershipLost,
    PermissionDenied,
    SessionLost,
    Unauthenticated,
    Unavailable,
    too_many_requests,
)
from coord.protocol.ops import Method
from coord.transport.link import LinkFailed
from tests.client.recipes.async_rig import ONE
from tests.client.recipes.machine_node import MachineNode
from tests.client.trio_fakes import Network, run

LATE = "no renewal of its lease was acknowledged in time (TTL 10 s)"


class Node(MachineNode):
    def __init__(self, release: str = __version__, **options: Any) -> None:
        super().__init__(release=release, **options)
        self.reports: list[list[Any]] = []
        self.errors: dict[int, ApiError] = {}

    def ask(self, method: int, arguments: list[Any]) -> Any:
        if method in self.errors:
            raise self.errors[method]
        if method == Method.SESSION_LOST:
            return self.reports.append(arguments)
        return super().ask(method, arguments)


class Scene:
    def __init__(self, nursery: trio.Nursery) -> None:
        self.nursery = nursery
        self.node = Node()
        self.network = Network(nursery, {ONE: self.node})

    def connect(self, **options: Any) -> Any:
        defaults = {"random": Random(1), "dial": self.network.dial, "clock": trio.current_time}
        return connect(list(self.network.nodes), **defaults | options)

    def hang_up(self) -> None:
        for session in list(self.node.sessions):
            session.hang_up()

    def cut(self) -> None:
        self.network.down.add(ONE)
        self.hang_up()


def play(test: Callable[[Scene], Awaitable[None]]) -> None:
    run(lambda nursery: test(Scene(nursery)))


def pause(seconds: float) -> None:
    clock: Any = trio.lowlevel.current_clock()
    clock.jump(seconds)


@pytest.mark.parametrize("is_disconnected", [False, True])
@pytest.mark.parametrize("has_session", [False, True])
def test_a_paused_holder_that_closes_at_once_reports_once(has_session: bool, is_disconnected: bool) -> None:
    async def test(scene: Scene) -> None:
        with suppress(LockLost):
            async with scene.connect(namespace="team/") as client, AsyncExitStack() as stack:
                owner = await stack.enter_async_context(client.session()) if has_session else client
                lock = await stack.enter_async_context(owner.lock("a"))
                pause(30)
                if is_disconnected:
                    scene.hang_up()
        ((lease, cause, reason, ago_ms, ttl_s, keys),) = scene.node.reports
        assert (cause, ttl_s, keys) == ("paused", 10, [b"team/a/%x" % lease])
        assert str(lock._held.loss_error()).endswith(f"is lost: {reason}")
        assert 21_000 <= ago_ms < 21_500

    play(test)


@pytest.mark.slow
def test_a_report_outlasts_an_outage_and_the_backlog_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reports, "REPORTS_MAX", 2)

    async def test(scene: Scene) -> None:
        async with scene.connect() as client, AsyncExitStack() as stack:
            for ttl in (5, 10, 20):
                session = await stack.enter_async_context(client.session(ttl))
                await stack.enter_async_context(session.register("api", "a:1"))
            scene.cut()
            await trio.sleep(600)
            scene.node.errors[Method.SESSION_LOST] = Unavailable("not yet")
            scene.network.down.clear()
            await trio.sleep(30)
            scene.node.errors.clear()
            await trio.sleep(5)
        assert sorted((one[1], one[4]) for one in scene.node.reports) == [("unanswered", 10), ("unanswered", 20)]
        assert all(one[3] > 600_000 for one in scene.node.reports)

    play(test)


def test_a_report_has_what_was_held_and_not_what_was_awaited() -> None:
    async def test(scene: Scene) -> None:
        held = []

        async def hold(context: Any) -> None:
            with suppress(OwnershipLost, SessionLost):
                async with context as owned:
                    held.append(owned.key)
                    await trio.sleep_forever()

        async def own(partition: Any) -> None:
            held.append(partition.key)

        async def run_job() -> None:
            async def job(run: Any) -> None:
                held.append(run.key)
                await trio.sleep_forever()

            with suppress(LockLost, SessionLost):
                await session.once("job", job, id="1")

        async def work() -> None:
            with suppress(LockLost, SessionLost):
                await session.partitions("group", ["p", "q"], own)

        async with scene.connect() as client, client.session(600) as other, other.lock("taken"):
            await client.queue("mail").put(b"item")
            async with client.session() as session, session.register("api", "a:1") as registration:
                held.append(registration.instance.key)
                async with session.lock("released"):
                    pass
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(work)
                    nursery.start_soon(run_job)
                    for context in (
                        session.lock("taken"),
                        session.read_lock("a"),
                        session.lead("b"),
                        client.queue("mail").claim(session),
                        client.queue("empty").claim(session),
                    ):
                        nursery.start_soon(hold, context)
                    await trio.sleep(2)
                    pause(30)
        ((*_, keys),) = scene.node.reports
        assert len(held) == 7
        assert sorted(keys) == sorted(held)

    play(test)


def test_a_report_has_at_most_64_keys() -> None:
    async def test(scene: Scene) -> None:
        with suppress(LockLost):
            async with (
                scene.connect() as client,
                client.lock(*(f"{n}{'x' * 600}" for n in range(40))),
                client.lock(*(f"y{n}" for n in range(40))),
            ):
                pause(30)
        ((*_, keys),) = scene.node.reports
        assert (len(keys), max(map(len, keys))) == (64, 512)

    play(test)


def test_a_registration_reports_each_lease_that_the_cluster_has_ended() -> None:
    async def test(scene: Scene) -> None:
        expected = []
        async with scene.connect() as client, client.session() as session, session.register("api", "a:1") as entered:
            for _ in range(2):
                expected.append(("ended", [entered.instance.key]))
                scene.node.expire(entered.instance.lease)
                await trio.sleep(8)
        assert [(one[1], one[5]) for one in scene.node.reports] == expected

    play(test)


def test_a_session_that_held_nothing_or_was_closed_in_order_is_not_reported() -> None:
    async def test(scene: Scene) -> None:
        async with scene.connect() as client:
            async with client.session() as session:
                async with session.lock("a"):
                    pass
                pause(30)
            with suppress(LockLost):
                async with client.session() as session, session.lock("a"):
                    await session.close()
            await trio.sleep(5)
        assert scene.node.reports == []

    play(test)


def test_closing_does_not_wait_for_the_answer_to_a_report() -> None:
    async def test(scene: Scene) -> None:
        scene.node.errors[Method.SESSION_LOST] = Unavailable("not yet")
        with suppress(LockLost):
            async with scene.connect() as client, client.lock("a"):
                pause(30)
                began = trio.current_time()
        assert trio.current_time() - began < 0.1

    play(test)


@pytest.mark.parametrize("error", [PermissionDenied("etcdserver: permission denied: no role"), too_many_requests()])
def test_refused_renewals_are_named_and_reported(error: ApiError) -> None:
    async def test(scene: Scene) -> None:
        async with scene.connect() as client, client.session() as session:
            scene.node.errors[Method.LEASE_KEEP_ALIVE] = error
            with pytest.raises(LockLost) as lost:
                async with session.lock("a"):
                    await trio.sleep_forever()
            why = f"{LATE}, because its renewals were refused: {error}"
            assert str(lost.value).endswith(why)
            with pytest.raises(SessionLost, match="renewals were refused"):
                session.check()
        assert [one[1:3] for one in scene.node.reports] == [["refused", why]]

    play(test)


def test_a_refusal_is_named_while_the_client_still_tries_to_log_in() -> None:
    async def test(scene: Scene) -> None:
        async with scene.connect() as client, client.session() as session:
            session._holder.driver.core.log_in = lambda _: True  # as a client with a profile does
            scene.node.errors[Method.LEASE_KEEP_ALIVE] = Unauthenticated("etcdserver: invalid auth token")
            await session.wait_lost()
            assert session.why_lost == f"{LATE}, because its renewals were refused: etcdserver: invalid auth token"

    play(test)


def test_a_refused_certificate_is_named() -> None:
    async def test(scene: Scene) -> None:
        async def dial(*arguments: Any) -> Any:
            if scene.network.down:
                raise LinkFailed("the certificate has expired", ConnectionCause.CERTIFICATE_REFUSED)
            return await scene.network.dial(*arguments)

        async with scene.connect(dial=dial) as client, client.session() as session:
            scene.cut()
            await session.wait_lost()
            assert session.why_lost.startswith(f"{LATE}, because its renewals were refused: ")
            assert session.why_lost.endswith("the certificate has expired")

    play(test)


def test_a_refusal_that_has_passed_is_not_blamed_for_an_outage() -> None:
    async def test(scene: Scene) -> None:
        async with scene.connect() as client, client.session() as session:
            scene.node.errors[Method.LEASE_KEEP_ALIVE] = PermissionDenied("etcdserver: permission denied")
            await trio.sleep(5)
            scene.node.errors.clear()
            await trio.sleep(1)
            scene.cut()
            await session.wait_lost()
            assert session.why_lost == LATE

    play(test)
