"""No single failure stops the renewals of a session: the lease lives on, or the loss is reported."""

# ruff: noqa: SIM117  # nested blocks, as programs write them

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, contextmanager
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest
import trio

from coord.client import requests
from coord.client.client import Client, connect
from coord.client.recipes.lease import keepalive
from coord.client.recipes.lease.deadline import LeaseDeadline
from coord.client.sync import threads
from coord.errors import LockLost, PermissionDenied, Unavailable
from coord.protocol.cluster_ids import restored_id
from coord.protocol.ops import Method
from tests.client.recipes.blocking_rig import a_client, served, wait_until
from tests.client.recipes.machine_node import MachineNode
from tests.client.trio_fakes import Network, run

SPOILED: dict[str, Callable[[Any], Any]] = {
    "nothing": lambda _: None,
    "an empty list": lambda _: [],
    "a text": lambda _: "renewed",
    "a lease without its TTL": lambda answer: [[one[0]] for one in answer],
    "a TTL that is no number": lambda answer: [[one[0], "long"] for one in answer],
    "another lease": lambda answer: [[one[0] + 1, one[1]] for one in answer],
}


class CorruptingNode(MachineNode):
    """Corrupts every second answer to a keep-alive."""

    def __init__(self, corrupt: Callable[[Any], Any]) -> None:
        super().__init__()
        self.corrupt = corrupt
        self.is_corrupting = False
        self.corrupted = 0

    def ask(self, method: int, arguments: list[Any]) -> Any:
        self.revision = self.rig.machine.revision
        answer = super().ask(method, arguments)
        if method == Method.LEASE_KEEP_ALIVE:
            self.is_corrupting = not self.is_corrupting
            if self.is_corrupting:
                self.corrupted += 1
                return self.corrupt(answer)
        return answer


def corrupt_header(node: CorruptingNode) -> Callable[[Any], Any]:
    def corrupt(answer: Any) -> Any:
        node.revision = None  # type: ignore[assignment]  # a revision that no client can compare
        return answer

    return corrupt


def lives(node: MachineNode, work: Callable[[Client], Any]) -> None:
    """Run `work` with a client of the node, in virtual time."""

    async def test(nursery: trio.Nursery) -> None:
        network = Network(nursery, {"n1:1": node})
        async with connect(["n1:1"], random=Random(1), dial=network.dial, clock=trio.current_time) as client:
            await work(client)
            await client.put("alive", b"")

    run(test)


@pytest.mark.slow
@pytest.mark.parametrize("corrupt", [*SPOILED.values(), None], ids=[*SPOILED, "a header that is none"])
def test_the_session_survives_a_malformed_answer(corrupt: Callable[[Any], Any] | None) -> None:
    node = CorruptingNode(corrupt or str)
    if corrupt is None:
        node.corrupt = corrupt_header(node)

    async def work(client: Client) -> None:
        async with client.session(ttl=9) as session, session.lock("a") as lock:
            await trio.sleep(60)
            lock.check()
            assert session.remaining_s > 4
        assert node.corrupted > 5

    lives(node, work)


@contextmanager
def failing_once(monkeypatch: pytest.MonkeyPatch, owner: Any, name: str, error: Exception) -> Iterator[list[object]]:
    """Make a function raise once. The list that is yielded has an item once it has raised."""
    right = getattr(owner, name)
    failed = []

    def fail(*arguments: Any, **options: Any) -> Any:
        if not failed:
            failed.append(error)
            raise error
        return right(*arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(owner, name, fail)
        yield failed


@contextmanager
def no_thread_once(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Make the client fail to start a thread, once. Connections and the fake node are not affected."""
    right = threads.start
    failed = []

    def start(*arguments: Any, **options: Any) -> None:
        if not failed:
            failed.append(True)
            raise RuntimeError("can't start new thread")
        right(*arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(threads, "start", start)
        yield
    assert failed


FAILURES = [MemoryError("no room"), RuntimeError("can't start new thread"), OSError(24, "Too many open files")]


@pytest.mark.parametrize("error", FAILURES, ids=lambda error: type(error).__name__)
def test_the_session_survives_a_local_error_in_a_renewal(monkeypatch: pytest.MonkeyPatch, error: Exception) -> None:
    async def work(client: Client) -> None:
        async with client.session(ttl=9) as session:
            for owner, name in ((requests, "lease_keep_alives"), (client._keepalive._renewals, "pop_due")):
                if owner is not requests:
                    kind = type(owner)
                    with failing_once(monkeypatch, kind, name, error) as failed:
                        await trio.sleep(20)
                else:
                    with failing_once(monkeypatch, owner, name, error) as failed:
                        await trio.sleep(20)
                assert failed
                session.check()

    lives(MachineNode(), work)


def test_a_session_whose_thread_cannot_be_started_leaves_no_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    with served() as (node, listener), a_client(listener) as client:
        with no_thread_once(monkeypatch), pytest.raises(RuntimeError):
            client.session(ttl=9).__enter__()
        assert node.leases_left == []
        with client.session(ttl=9) as session, session.lock("a"):
            pass


def test_a_release_that_is_left_to_the_background_is_done_before_the_next_lock() -> None:
    """S26: the session removes the key before it takes the name again."""
    with served() as (node, listener), a_client(listener) as client, client.session(ttl=9) as session:
        lock = session.lock("a").__enter__()
        with listener.lock:
            lock._held.entered.leave_soon()
            assert node.keys_below(b"a/") == [lock.key]
        with session.lock("a", wait=5) as again:
            assert again.fence > lock.fence


class Check:
    """A program's health check that raises an unsuitable exception once."""

    def __init__(self, error: BaseException) -> None:
        self.error = error
        self.calls = 0

    def __call__(self) -> None:
        self.calls += 1
        if self.calls == 2:
            raise self.error


class Unprintable(Exception):
    """An exception whose text cannot be read."""

    def __str__(self) -> str:
        raise Unavailable("no text")


@pytest.mark.slow
@pytest.mark.parametrize(
    "error", [SystemExit(3), ValueError(), MemoryError(), Unprintable()], ids=lambda e: type(e).__name__
)
def test_a_check_that_raises_anything_fails_and_runs_again(error: BaseException) -> None:
    check = Check(error)

    async def work(client: Client) -> None:
        async with client.session() as session, session.register("a", "b:80", check=check, fail_after=1) as service:
            await service.wait_registered()
            await trio.sleep(2.5)
            assert type(error).__name__ in service.why_not
            await trio.sleep(2.5)
            assert service.is_registered

    lives(MachineNode(), work)
    check.calls = 0
    with served() as (_, listener), a_client(listener) as client, client.session() as session:
        with session.register("a", "b:80", check=check, check_interval=0.05, fail_after=1) as registration:
            wait_until(lambda: check.calls >= 4)
            registration.wait_registered(5)


def test_a_restore_ends_sessions_and_cancels_their_locks() -> None:
    """The restored cluster still knows the lease, and would renew it (S38)."""

    async def test(nursery: trio.Nursery) -> None:
        node = MachineNode()
        network = Network(nursery, {"n1:1": node})
        async with connect("n1:1", random=Random(1), dial=network.dial, clock=trio.current_time) as client:

            async def hold() -> None:
                async with client.session(ttl=60) as session, session.lock("job"):
                    node.cluster_id = restored_id(node.cluster_id, 1)
                    network.cut("n1:1", is_down=False)
                    await trio.sleep(5)

            with pytest.raises(LockLost, match="the cluster was restored from a backup"):
                await hold()
            async with client.session() as session, session.lock("job", wait=0):
                assert not session.is_lost

    run(test)


def test_a_session_costs_no_more_among_many(monkeypatch: pytest.MonkeyPatch) -> None:
    is_lost = LeaseDeadline.is_lost.fget
    looks = []
    monkeypatch.setattr(LeaseDeadline, "is_lost", property(lambda one: looks.append(one) or is_lost(one)))

    def looks_at_each(count: int) -> float:
        async def work(client: Client) -> None:
            async with AsyncExitStack() as stack:
                sessions = [await stack.enter_async_context(client.session(ttl=9)) for _ in range(count)]
                await trio.sleep(10)
                assert not any(session.is_lost for session in sessions)

        looks.clear()
        lives(MachineNode(), work)
        return len(looks) / count

    monkeypatch.setattr(keepalive, "LEASES_PER_REQUEST", 4)
    assert looks_at_each(80) <= 1.2 * looks_at_each(10)


def test_each_lease_is_renewed_after_a_third_of_its_ttl_whenever_it_was_opened() -> None:
    node = MachineNode()

    async def work(client: Client) -> None:
        async with client.session(ttl=600):
            await trio.sleep(0.1)
            async with client.session(ttl=2) as short:
                assert client._keepalive._renewals.long_stall_s() == 2 / 5
                await trio.sleep(2 / 3 - 0.01)
                assert node.renewals == []
                await trio.sleep(0.02)
                assert node.renewals == [[short.lease]]
            assert client._keepalive._renewals.long_stall_s() == 600 / 5

    lives(node, work)


def test_a_session_ends_as_soon_as_a_renewal_finds_its_lease_gone() -> None:
    node = MachineNode()

    async def work(client: Client) -> None:
        async with client.session(ttl=9) as session:
            began_at = trio.current_time()
            node.expire(session.lease)
            await session.wait_lost()
            assert trio.current_time() - began_at == pytest.approx(3, abs=0.01)

    lives(node, work)


class BareSession:
    def __init__(self, clock: Callable[[], float], lease: int, sent_at: float, ttl_s: int) -> None:
        self.lease_deadline = LeaseDeadline(clock, lease)
        self.lease_deadline.acknowledged(sent_at, ttl_s)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.lease_deadline, name)


@pytest.mark.parametrize("seed", range(3))
def test_a_review_is_never_later_than_a_renewal_or_a_loss(seed: int) -> None:
    """S24: whatever has happened since the last review."""
    random, now = Random(seed), [0.0]
    renewals = keepalive.Renewals(clock := lambda: now[0])
    for lease in range(1, 1000):
        sessions = renewals.sessions()
        step = random.choice(3 * ["add", "discard", "fail", "renew", "wait"] + ["restore"]) if sessions else "add"
        if step == "add":
            renewals.add(BareSession(clock, lease, now[0] - random.random() / 2, random.choice([1, 2, 2, 9])))
        elif step == "discard":
            renewals.discard(random.choice(sessions))
        elif step == "fail":
            renewals.failed([random.choice(sessions)])
        elif step == "renew":
            one = random.choice(sessions)
            renewals.answered([one], now[0], [(one.lease, random.choice([one.ttl_s, 0]))])
        elif step == "wait":
            now[0] += renewals.pause_s()
        else:
            renewals.lose_all("restored")
        if renewals.is_review_due():
            for one in renewals.lost():
                renewals.discard(one)
            renewals.pop_due()
            renewals.note_review()
        assert not any(one.is_lost for one in renewals.sessions())
        first = min((min(due, one.expires_at) for one, due in renewals._due.items()), default=math.inf)
        assert renewals.pause_s() <= max(min(first - now[0], keepalive.POLL_S), 0.001) + 1e-9
        assert renewals.long_stall_s() == min((one.ttl_s for one in renewals.sessions()), default=math.inf) / 5


def test_an_idle_session_wakes_its_client_once_a_second(monkeypatch: pytest.MonkeyPatch) -> None:
    lost = keepalive.Renewals.lost
    reviews = []
    monkeypatch.setattr(keepalive.Renewals, "lost", lambda renewals: reviews.append(1) or lost(renewals))

    async def work(client: Client) -> None:
        async with client.session(ttl=60):
            await trio.sleep(2.5)
            assert len(reviews) == 3

    lives(MachineNode(), work)


def test_a_review_takes_note_of_a_new_ttl_and_never_makes_a_busy_loop() -> None:
    now = [0.0]
    renewals = keepalive.Renewals(clock := lambda: now[0])
    renewals.add(one := BareSession(clock, 1, 0.0, 10))
    renewals.answered([one], 0.0, [(1, 20)])
    renewals.note_review()
    assert (renewals.long_stall_s(), renewals.pause_s()) == (20 / 5, keepalive.POLL_S)
    now[0] = 2 * keepalive.POLL_S
    assert renewals.pause_s() == 0.001
    assert (renewals.pop_all(), renewals.long_stall_s()) == ([one], math.inf)


def test_a_refusal_of_an_open_renewal_is_noted_on_its_sessions_that_are_in_danger() -> None:
    renewals = keepalive.Renewals(clock := lambda: 6.0)
    for lease, ttl_s in enumerate((10, 60, 10), 1):
        renewals.add(BareSession(clock, lease, 0.0, ttl_s))
    call = Mock(refusal=PermissionDenied("no"), is_write=False, code=Method.LEASE_KEEP_ALIVE, arguments=[[1, 2]])
    core = Mock(_open_calls=lambda: [call])
    keepalive.KeepAlive._find_refusals(Mock(_renewals=renewals, _driver=Mock(core=core)))
    assert [bool(one.refusal) for one in renewals.sessions()] == [True, False, False]
