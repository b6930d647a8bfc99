"""Links served by the poller: one task reads all sockets, and an error affects only its own link."""

from __future__ import annotations

import os
import socket
import threading
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from itertools import groupby

import pytest
import trio
from attrs import define, evolve, field
from trio.testing import wait_all_tasks_blocked

from coord.loops import busy_poll
from coord.loops import poller as poller_module
from coord.loops.on_trio import TRIO
from coord.loops.poller import Poller, current_poller
from coord.node.storage.worker import ThreadWorker
from coord.transport import socket_stream
from coord.transport.link import LinkClosed, LinkEnd
from coord.transport.websocket.link import WebSocketLink
from tests.transport.helpers import BINARY, aborting, cancelled_at, frame, link_pair, run, server_and_raw, socket_pair


@pytest.fixture(params=["poller", "no epoll"], autouse=True)
def with_and_without_poller(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Run each test with the poller and without `epoll`. `Link.deliver` behaves the same in both."""
    if request.param == "no epoll":
        monkeypatch.setattr(socket_stream, "current_loop", lambda: evolve(TRIO, poller=lambda: None))
    return str(request.param)


@pytest.fixture
def only_with_poller(with_and_without_poller: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """For tests of the poller itself: both runs use it."""
    monkeypatch.setattr(socket_stream, "current_loop", lambda: TRIO)


@define(eq=False)
class Steps(trio.abc.Instrument):
    """Counts the steps of tasks by name."""

    counts: Counter[str] = field(factory=Counter)

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self.counts[task.name.rpartition(".")[2]] += 1


@define(eq=False)
class Served:
    """A link that is served in its own task, with what it received and how it ended."""

    link: WebSocketLink
    on_messages: Callable[[list[bytes]], None] = lambda _: None
    pause_bytes: int = 1 << 30
    got: list[bytes] = field(factory=list)
    end: LinkClosed | None = None
    error: Exception | None = None

    async def serve(self) -> None:
        try:
            self.end = await self.link.deliver(self.take, self.pause_bytes)
        except ValueError as error:
            self.error = error

    def take(self, messages: list[bytes]) -> None:
        self.got += messages
        self.on_messages(messages)


def fail(_: object) -> None:
    raise ValueError("a mistake in handling a message")


# ---- delivery


def test_every_message_is_delivered_before_the_links_close_reason() -> None:
    async def main() -> None:
        link, raw = server_and_raw(received=frame(BINARY, b"early"))
        served = Served(link)
        async with aborting(link), trio.open_nursery() as nursery:
            nursery.start_soon(served.serve)
            await wait_all_tasks_blocked()
            assert served.got == [b"early"]
            for number in range(3):
                raw.send(frame(BINARY, b"a%d" % number) + frame(BINARY, b"b%d" % number))
                await wait_all_tasks_blocked()
            raw.send(frame(BINARY, b"last"))
            raw.close()
        assert served.got == [b"early", b"a0", b"b0", b"a1", b"b1", b"a2", b"b2", b"last"]
        assert served.end is not None
        assert served.end.end is LinkEnd.BROKEN

    run(main)


@pytest.mark.usefixtures("only_with_poller")
def test_a_pass_reads_all_ready_sockets_and_their_tasks_have_no_step() -> None:
    async def main() -> None:
        pairs = [link_pair() for _ in range(20)]
        served = [Served(server) for server, _ in pairs]
        async with aborting(*(link for pair in pairs for link in pair)), trio.open_nursery() as nursery:
            for one in served:
                nursery.start_soon(one.serve)
            await wait_all_tasks_blocked()
            steps = Steps()
            trio.lowlevel.add_instrument(steps)
            for _, client in pairs:
                client.send(b"message")
            await wait_all_tasks_blocked()
            trio.lowlevel.remove_instrument(steps)
            assert [one.got for one in served] == [[b"message"]] * 20
            assert steps.counts["poller"] == 1
            assert not steps.counts["serve"]
            nursery.cancel_scope.cancel()

    run(main)


@pytest.mark.usefixtures("only_with_poller")
def test_others_have_their_turn_between_many_sockets(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(poller_module, "SOCKETS_PER_PASS", 8)

    async def main() -> None:
        count = 48
        pairs = [link_pair() for _ in range(count)]
        order: list[str] = []
        served = [Served(server, lambda _: order.append("socket")) for server, _ in pairs]

        async def other() -> None:
            while order.count("socket") < count:
                order.append("other")
                await trio.lowlevel.checkpoint()

        async with aborting(*(link for pair in pairs for link in pair)), trio.open_nursery() as nursery:
            for one in served:
                nursery.start_soon(one.serve)
            await wait_all_tasks_blocked()
            for _, client in pairs:
                client.send(b"message")
            nursery.start_soon(other)
            await wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
        runs = "".join(one[0] for one in order).split("o")
        # Trio runs the tasks of a pass in any order, so two turns of the poller can follow each other.
        assert max(map(len, runs)) in (8, 16)
        assert all(one.got == [b"message"] for one in served)

    run(main)


# ---- when the poller reads no further


@pytest.mark.usefixtures("only_with_poller")
def test_tasks_that_were_woken_have_their_turn_before_the_rest_is_read(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also, no socket waits forever behind others that always have data."""
    monkeypatch.setattr(poller_module, "TASKS_AT_ONCE", 4)

    async def main() -> None:
        steps: list[str] = []
        parked: list[trio.lowlevel.Task] = []

        async def wait_to_be_woken() -> None:
            while True:
                parked.append(trio.lowlevel.current_task())
                await trio.lowlevel.wait_task_rescheduled(lambda _: trio.lowlevel.Abort.SUCCEEDED)
                steps.append("task")

        def on_messages(number: int) -> Callable[[list[bytes]], None]:
            def take(_: list[bytes]) -> None:
                steps.append(f"read {number}")
                for _ in range(2):
                    trio.lowlevel.reschedule(parked.pop())
                if number < 2 and len(steps) < 60:
                    pairs[number][1].send(b"more")

            return take

        pairs = [link_pair() for _ in range(6)]
        served = [Served(server, on_messages(number)) for number, (server, _) in enumerate(pairs)]
        async with aborting(*(link for pair in pairs for link in pair)), trio.open_nursery() as nursery:
            for one in served:
                nursery.start_soon(one.serve)
            for _ in range(20):
                nursery.start_soon(wait_to_be_woken)
            await wait_all_tasks_blocked()
            for _, client in pairs:
                client.send(b"x")
            await wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
        reads = [what for what in steps if what.startswith("read")]
        assert len(reads) > 20
        assert set(reads[:6]) == {f"read {number}" for number in range(6)}
        # The poller may run last in one pass of Trio and first in the next, so two of its turns can follow each other.
        in_a_row = [len(list(some)) for is_task, some in groupby(steps, "task".__eq__) if not is_task]
        assert max(in_a_row) <= 4

    run(main)


def test_nothing_is_read_while_too_much_waits_to_be_sent() -> None:
    async def main() -> None:
        link, raw = server_and_raw()
        served = Served(link, pause_bytes=100_000)
        async with aborting(link), trio.open_nursery() as nursery:
            nursery.start_soon(served.serve)
            await wait_all_tasks_blocked()
            raw.send(frame(BINARY, b"first"))
            await wait_all_tasks_blocked()
            link.send(bytes(2_000_000))
            for number in range(3):
                raw.send(frame(BINARY, b"%d" % number))
                await wait_all_tasks_blocked()
            assert served.got == [b"first"]
            while link.buffered_bytes > 50_000:
                await trio.lowlevel.wait_readable(raw)
                raw.recv(100_000)
            await wait_all_tasks_blocked()
            assert b"".join(served.got) == b"first012"
            raw.close()
            nursery.cancel_scope.cancel()

    run(main)


def test_the_end_of_a_paused_link_is_reported() -> None:
    async def main() -> None:
        link, raw = server_and_raw()
        served = Served(link, pause_bytes=100_000)
        async with aborting(link), trio.open_nursery() as nursery:
            link.send(bytes(2_000_000))
            nursery.start_soon(served.serve)
            raw.send(frame(BINARY, b"unread"))
            await wait_all_tasks_blocked()
            raw.close()
        assert served.end is not None
        assert served.end.end is LinkEnd.BROKEN

    run(main)


# ---- errors of one link


def test_an_error_ends_its_own_link_alone() -> None:
    async def main() -> None:
        pairs = [link_pair() for _ in range(3)]
        served = [Served(pairs[0][0]), Served(pairs[1][0], fail), Served(pairs[2][0])]
        async with aborting(*(link for pair in pairs for link in pair)), trio.open_nursery() as nursery:
            for one in served:
                nursery.start_soon(one.serve)
            await wait_all_tasks_blocked()
            for round_number in range(2):
                for _, client in pairs:
                    client.send(b"%d" % round_number)
                await wait_all_tasks_blocked()
            assert [one.got for one in served] == [[b"0", b"1"], [b"0"], [b"0", b"1"]]
            assert [str(one.error) for one in served] == ["None", "a mistake in handling a message", "None"]
            nursery.cancel_scope.cancel()

    run(main)


def test_an_error_is_raised_though_the_link_was_closed_or_cancelled_before_it() -> None:
    async def main() -> None:
        for is_cancelled in (False, True):
            server, client = link_pair()
            scope = trio.CancelScope()

            def end_and_fail(
                _: object,
                server: WebSocketLink = server,
                scope: trio.CancelScope = scope,
                is_cancelled: bool = is_cancelled,
            ) -> None:
                scope.cancel() if is_cancelled else server.abort()
                fail(_)

            served = Served(server, end_and_fail)
            async with aborting(server, client):
                client.send(b"message")
                with scope:
                    await served.serve()
            assert str(served.error) == "a mistake in handling a message"

    run(main)


def test_a_link_closed_by_another_in_the_same_pass_is_no_longer_handled() -> None:
    async def main() -> None:
        pairs = [link_pair() for _ in range(2)]
        served: list[Served] = []

        def close_the_other(messages: list[bytes]) -> None:
            for one in served:
                if one.got != messages:
                    one.link.close()

        served += [Served(server, close_the_other) for server, _ in pairs]
        async with aborting(*(link for pair in pairs for link in pair)), trio.open_nursery() as nursery:
            for one in served:
                nursery.start_soon(one.serve)
            await wait_all_tasks_blocked()
            for number, (_, client) in enumerate(pairs):
                client.send(b"%d" % number)
            await wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
        assert sorted(len(one.got) for one in served) == [0, 1]
        assert [one.end is not None for one in served] == [not one.got for one in served]

    run(main)


# ---- descriptors


@pytest.mark.usefixtures("only_with_poller")
@pytest.mark.parametrize("how", ["abort", "close", "cancel"])
def test_the_poller_forgets_a_socket_that_another_process_still_holds(how: str) -> None:
    async def main() -> None:
        link, raw = server_and_raw()
        served = Served(link)
        async with aborting(link), trio.open_nursery() as nursery:
            nursery.start_soon(served.serve)
            await wait_all_tasks_blocked()
            # A forked process also holds the descriptor.
            held = os.dup(link._fd)
            if how == "abort":
                link.abort()
            elif how == "close":
                link.close()
            nursery.cancel_scope.cancel()
            await trio.lowlevel.cancel_shielded_checkpoint()
        link.abort()
        raw.send(frame(BINARY, b"message"))
        steps = Steps()
        trio.lowlevel.add_instrument(steps)
        await trio.lowlevel.checkpoint()
        await wait_all_tasks_blocked()
        trio.lowlevel.remove_instrument(steps)
        assert not steps.counts["poller"]
        os.close(held)
        raw.close()

    run(main)


def test_a_reused_descriptor_belongs_to_its_new_owner() -> None:
    async def main() -> None:
        older, other = link_pair()
        served = Served(older)
        async with aborting(older, other), trio.open_nursery() as nursery:
            nursery.start_soon(served.serve)
            await wait_all_tasks_blocked()
            number = older._fd
            older.abort()
            left, right = socket_pair()
            if left.fileno() != number:
                os.dup2(left.fileno(), number)
                left.close()
                left = socket.socket(fileno=number)
                left.setblocking(False)
            newer = WebSocketLink(left, is_client=False, subprotocol="test")
            newer_served = Served(newer)
            nursery.start_soon(newer_served.serve)
            await wait_all_tasks_blocked()
            # The older link may still get any of these calls.
            older.close()
            older.abort()
            older.on_tick(100)
            right.send(frame(BINARY, b"message"))
            await wait_all_tasks_blocked()
            assert newer_served.got == [b"message"]
            assert not served.got
            newer.abort()
            right.close()

    run(main)


# ---- cancellation


def test_delivery_cancelled_at_any_step_loses_nothing() -> None:
    async def main() -> None:
        for step in range(1, 6):
            server, client = link_pair()
            served = Served(server)
            async with aborting(server, client):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(cancelled_at, step, served.serve)
                    await wait_all_tasks_blocked()
                    for message in (b"one", b"two", b"three"):
                        client.send(message)
                        await wait_all_tasks_blocked()
                    nursery.cancel_scope.cancel()
                again = Served(server)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(again.serve)
                    client.send(b"four")
                    await wait_all_tasks_blocked()
                    nursery.cancel_scope.cancel()
                assert served.got + again.got == [b"one", b"two", b"three", b"four"]

    run(main)


@pytest.mark.usefixtures("only_with_poller")
def test_a_socket_cannot_have_two_readers() -> None:
    async def main() -> None:
        poller = current_poller()
        assert isinstance(poller, Poller)
        assert current_poller() is poller
        left, right = socket_pair()
        got: list[bytes] = []
        async with trio.open_nursery() as nursery:
            nursery.start_soon(poller.run_reader, left.fileno(), lambda: got.append(left.recv(10)))
            await wait_all_tasks_blocked()
            with pytest.raises(FileExistsError):
                await poller.run_reader(left.fileno(), lambda: None)
            right.send(b"first's")
            await wait_all_tasks_blocked()
            assert got == [b"first's"]
            poller.stop_reader(left.fileno())
            poller.stop_reader(left.fileno())
        left.close()
        right.close()

    run(main)


# ---- calls after reading


@pytest.mark.usefixtures("only_with_poller")
def test_after_reading_calls_back_once_all_sockets_are_read() -> None:
    order: list[str] = []

    async def main() -> None:
        pairs = [link_pair() for _ in range(3)]

        def on_messages(messages: list[bytes]) -> None:
            assert current_poller().after_reading(lambda: order.append("after"))
            order.append("read")

        assert not current_poller().after_reading(lambda: order.append("never"))
        async with aborting(*(link for pair in pairs for link in pair)), trio.open_nursery() as nursery:
            for server, _ in pairs:
                nursery.start_soon(Served(server, on_messages).serve)
            await wait_all_tasks_blocked()
            for _, client in pairs:
                client.send(b"message")
            await wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()

    run(main)
    assert order == ["read"] * 3 + ["after"] * 3


# ---- waiting without Trio


@define(eq=False)
class Waits(trio.abc.Instrument):
    """Counts how often Trio waits for I/O."""

    count: int = 0

    def before_io_wait(self, timeout: float) -> None:
        self.count += 1

    async def count_during(self, echo: Echo, rounds: int) -> None:
        """Count while a thread exchanges bytes with `echo`."""
        trio.lowlevel.add_instrument(self)
        await trio.to_thread.run_sync(echo.play, rounds)
        trio.lowlevel.remove_instrument(self)


class Echo:
    """A socket in the poller that sends each byte back, and its other end for a thread."""

    def __init__(self) -> None:
        self.near, self.far = socket.socketpair()
        self.near.setblocking(False)
        self.far.settimeout(10)
        self.served = 0
        self.on_served: Callable[[int], None] = lambda _: None

    def serve(self) -> None:
        self.near.send(self.near.recv(1))
        self.served += 1
        self.on_served(self.served)

    def play(self, rounds: int) -> None:
        """Send a byte and wait for its return, `rounds` times. This runs in a thread of the test."""
        for _ in range(rounds):
            self.far.send(b"x")
            self.far.recv(1)

    async def attended(self) -> None:
        poller = current_poller()
        assert poller is not None
        try:
            await poller.run_reader(self.near.fileno(), self.serve)
        finally:
            self.near.close()
            self.far.close()


def lingering(
    monkeypatch: pytest.MonkeyPatch,
    body: Callable[[Echo], Awaitable[None]],
    stint_s: float = 60.0,
    linger_s: float = 30.0,
) -> float:
    """Run `body` beside an echo, in a poller that lingers for long. Return how many seconds it took."""
    monkeypatch.setattr(poller_module, "LINGER_S", linger_s)
    monkeypatch.setattr(poller_module, "RUN_S_MAX", stint_s)

    async def main() -> None:
        poller = current_poller()
        assert poller is not None
        poller.let_linger()
        echo = Echo()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(echo.attended)
            await body(echo)
            nursery.cancel_scope.cancel()

    began = time.monotonic()
    trio.run(main)
    return time.monotonic() - began


@pytest.mark.usefixtures("only_with_poller")
def test_a_lingering_poller_reads_back_to_back_messages_without_trio(monkeypatch: pytest.MonkeyPatch) -> None:
    waits = Waits()

    async def body(echo: Echo) -> None:
        current_poller()._lingers_until = 0.0  # an earlier time without Trio is over, and must not count
        await waits.count_during(echo, 500)

    # The thread's end does not kick the poller. The poller sees it only after a linger, so lingers are short here.
    lingering(monkeypatch, body, linger_s=0.2)
    assert waits.count < 250


@define(eq=False)
class FakeEpoll:
    """A fake epoll and clock. The next message comes at poll `there_at_poll`, or else with the first sleep."""

    there_at_poll: int
    poll_s: float
    polls: int = 0
    sleeps: list[float] = field(factory=list)
    now_s: float = 0.0

    def poll(self, wait_s: float, _: int) -> list[tuple[int, int]]:
        if wait_s:
            self.sleeps.append(wait_s)
            self.now_s += wait_s
            return [(7, 1)]
        self.polls += 1
        self.now_s += self.poll_s
        return [(7, 1)] if self.polls == self.there_at_poll else []


@pytest.mark.usefixtures("only_with_poller")
@pytest.mark.parametrize(
    ("there_at_poll", "poll_s", "wait_s", "count", "sleeps"),
    [
        (5, 0.00001, 0.002, 5, 0),
        (1000, 0.00001, 0.002, 150, 1),
        (1000, 0.00001, 0.0001, 10, 1),
        (1000, 0.0015, 0.002, 1, 1),
        (2, 0.0001, 0.002, 2, 0),
        (1000, 0.0001, 0.002, 2, 1),
    ],
    ids=[
        "found",
        "not found",
        "a deadline is near",
        "displaced by another process",
        "found once another process had a turn",
        "not found while another process has turns",
    ],
)
def test_poller_busy_polls_before_it_sleeps(
    monkeypatch: pytest.MonkeyPatch, there_at_poll: int, poll_s: float, wait_s: float, count: int, sleeps: int
) -> None:
    polls = FakeEpoll(there_at_poll, poll_s)
    poller = Poller()
    poller._poll.close()
    for _ in range(100):
        poller.busy_poll.found([(7, 1)])
        poller.busy_poll.waited(0.0001)
    monkeypatch.setattr(poller, "_poll", polls)
    monkeypatch.setattr(poller_module, "monotonic", lambda: polls.now_s)
    assert poller._wait(wait_s, 0.0) == [(7, 1)]
    assert polls.polls == pytest.approx(count, abs=1)
    assert len(polls.sleeps) == sleeps
    assert poller.busy_poll.is_active == (count > 1)
    poller.busy_poll.found([(8, 1)])
    polls.polls = 0
    poller._wait(wait_s, polls.now_s)
    assert not polls.polls


@pytest.mark.usefixtures("only_with_poller")
def test_poller_does_not_busy_poll_while_a_thread_wants_the_interpreter(monkeypatch: pytest.MonkeyPatch) -> None:
    polls = FakeEpoll(1, poll_s=0.00001)
    poller = Poller()
    poller._poll.close()
    monkeypatch.setattr(poller, "_poll", polls)
    monkeypatch.setattr(poller_module, "monotonic", lambda: polls.now_s)
    poller.busy_poll.is_active = True
    poller.thread_jobs = 1
    poller._wait(0.002, 0.0)
    assert (polls.polls, polls.sleeps) == (0, [0.002])
    poller.thread_jobs = 0
    poller._wait(0.002, polls.now_s)
    assert (polls.polls, polls.sleeps) == (1, [0.002])


@pytest.mark.usefixtures("only_with_poller")
def test_the_poller_measures_the_gaps_between_messages(monkeypatch: pytest.MonkeyPatch) -> None:
    poller = Poller()
    poller._poll.close()
    polls = FakeEpoll(1000, poll_s=0.0002)
    monkeypatch.setattr(poller, "_poll", polls)
    monkeypatch.setattr(poller_module, "monotonic", lambda: polls.now_s)

    def wait(count: int, wait_s: float) -> None:
        for _ in range(count):
            polls.there_at_poll = polls.polls + 1
            poller.busy_poll.found([(7, 1)])
            poller._wait(wait_s, polls.now_s)

    wait(100, 0.0001)
    assert poller.busy_poll.is_active
    # A poll still finds each message, but after a longer time.
    polls.poll_s = 0.0009
    wait(20, 0.001)
    assert poller.busy_poll.is_active, "a slow processor takes so long"
    polls.poll_s = 0.0019
    monkeypatch.setattr(poller_module, "DISPLACED_S", 1.0)
    wait(20, 0.002)
    assert not poller.busy_poll.is_active
    polls.poll_s = 0.0001
    wait(20, 0.0001)
    assert poller.busy_poll.is_active


@pytest.mark.usefixtures("only_with_poller")
def test_lingering_poller_busy_polls_in_a_fast_exchange(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(busy_poll, "BUSY_POLL_S", 10.0)
    is_active: list[bool] = []

    async def body(echo: Echo) -> None:
        poller = current_poller()
        assert poller is not None
        echo.on_served = lambda _: is_active.append(poller.busy_poll.is_active)
        await trio.to_thread.run_sync(echo.play, 50)

    lingering(monkeypatch, body, linger_s=0.2)
    assert not is_active[0]
    assert is_active[-1]


@pytest.mark.usefixtures("only_with_poller")
def test_a_link_yields_the_cpu_after_a_send_while_busy_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    yields: list[None] = []
    monkeypatch.setattr(os, "sched_yield", lambda: yields.append(None))

    async def main() -> None:
        server, client = link_pair()
        poller = current_poller()
        assert poller is not None
        async with aborting(server, client):
            client.send(b"message")
            assert not yields
            poller.busy_poll.is_active = True
            client.send(b"message")
            assert len(yields) == 1
            # The socket does not take all of this at once, so the sender does not yield.
            client.send(bytes(10_000_000))
            assert len(yields) == 1

    run(main)


@pytest.mark.usefixtures("only_with_poller")
def test_poller_goes_back_to_trio_while_a_task_is_about_to_run_there(monkeypatch: pytest.MonkeyPatch) -> None:
    """Trio's statistics leave out the tasks that will still run in the current pass."""
    lingers: list[float] = []
    monkeypatch.setattr(Poller, "_wait", lambda _, wait_s, began: lingers.append(wait_s))

    async def body(echo: Echo) -> None:
        echo.far.send(bytes(100))
        while echo.served < 50:
            await trio.lowlevel.checkpoint()
        assert not lingers

    lingering(monkeypatch, body)


@pytest.mark.usefixtures("only_with_poller")
def test_poller_does_not_linger_while_a_task_waits_to_send(monkeypatch: pytest.MonkeyPatch) -> None:
    async def body(echo: Echo) -> None:
        assert poller_module._time_without_trio_s() > 0
        echo.near.send(bytes(10_000_000), socket.MSG_DONTWAIT)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.lowlevel.wait_writable, echo.near)
            await wait_all_tasks_blocked()
            assert poller_module._time_without_trio_s() == 0
            nursery.cancel_scope.cancel()

    lingering(monkeypatch, body)


@pytest.mark.usefixtures("only_with_poller")
def test_each_call_of_a_thread_is_one_event_and_ends_no_busy_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    async def body(_: Echo) -> None:
        poller = current_poller()
        poller.busy_poll.is_active = True
        for done in (trio.Event(), trio.Event()):
            poller.call_soon(done.set)
            await done.wait()
            assert not poller._poll.poll(0)
        assert poller.busy_poll.is_active

    lingering(monkeypatch, body)


@pytest.mark.usefixtures("only_with_poller")
def test_poller_does_not_linger_by_default() -> None:
    waits = Waits()

    async def main() -> None:
        echo = Echo()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(echo.attended)
            await wait_all_tasks_blocked()
            await waits.count_during(echo, 100)
            nursery.cancel_scope.cancel()

    trio.run(main)
    assert waits.count >= 100


@pytest.mark.usefixtures("only_with_poller")
def test_lingering_poller_is_woken_by_the_end_of_a_job(monkeypatch: pytest.MonkeyPatch) -> None:
    async def body(echo: Echo) -> None:
        done = trio.Event()
        worker = ThreadWorker("test")

        def play() -> None:
            echo.play(10)
            # By then, the poller usually waits again. If it does not yet, it sees the end of this job before it waits.
            time.sleep(0.02)

        worker.submit(play, lambda _: done.set())
        await done.wait()
        assert worker.close()

    assert lingering(monkeypatch, body) < 10


@pytest.mark.usefixtures("only_with_poller")
def test_a_completion_and_the_work_that_it_brings_share_a_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    order: list[object] = []

    async def body(_: Echo) -> None:
        worker = ThreadWorker("test")
        poller = current_poller()
        done = trio.Event()
        for number in range(3):
            worker.submit(lambda: None, lambda _, number=number: order.append((number, poller.after_reading(done.set))))
        assert worker.close()
        await done.wait()
        await wait_all_tasks_blocked()

    lingering(monkeypatch, body, linger_s=0.001)
    assert order == [(0, True), (1, True), (2, True)]


@pytest.mark.usefixtures("only_with_poller")
def test_calls_that_bring_more_calls_let_sockets_be_read(monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[None] = []

    async def body(echo: Echo) -> None:
        poller = current_poller()
        served = trio.Event()
        echo.on_served = lambda _: served.set()

        def call() -> None:
            calls.append(None)
            if len(calls) == 1:
                echo.far.send(b"x")
            if not echo.served and len(calls) < 100:
                poller.call_soon(call)

        await wait_all_tasks_blocked()
        poller.call_soon(call)
        await served.wait()

    lingering(monkeypatch, body, linger_s=0.001)
    assert len(calls) <= 3


@pytest.mark.usefixtures("only_with_poller")
def test_a_poller_that_ends_runs_the_calls_that_it_took_and_takes_no_more() -> None:
    calls: list[str] = []

    async def main() -> None:
        poller = Poller()
        assert not poller.call_soon(lambda: calls.append("early"))
        poller.let_linger()
        descriptor = poller._calls_fd
        assert not os.get_inheritable(descriptor)
        assert poller.call_soon(lambda: calls.append("taken"))
        with trio.move_on_after(0):
            await poller.run()
        assert not poller.call_soon(lambda: calls.append("late"))
        with pytest.raises(OSError, match="Bad file descriptor"):
            os.fstat(descriptor)

    trio.run(main)
    assert calls == ["taken"]


@pytest.mark.usefixtures("only_with_poller")
def test_lingering_needs_close_events_and_has_an_end(monkeypatch: pytest.MonkeyPatch) -> None:
    polls = FakeEpoll(0, 0.0)

    async def main() -> None:
        poller = Poller()
        poller._poll.close()
        monkeypatch.setattr(poller, "_poll", polls)
        monkeypatch.setattr(poller, "_runnable", poller_module._Runnable())
        monkeypatch.setattr(poller_module, "monotonic", lambda: polls.now_s)
        for now_s in (1.0, 1.006, 1.009, 1.012, 1.016, 1.02):
            polls.now_s = now_s
            poller._linger()
        # Trio's own queue of calls does not end the poller's wait.
        trio.lowlevel.current_trio_token().run_sync_soon(bool)
        poller._lingers_until = None
        poller._linger()

    trio.run(main)
    assert polls.sleeps == pytest.approx([0.005, 0.005, 0.003])


@pytest.mark.usefixtures("only_with_poller")
def test_lingering_poller_lets_tasks_run_that_it_woke(monkeypatch: pytest.MonkeyPatch) -> None:
    async def body(echo: Echo) -> None:
        woken = trio.Event()
        echo.on_served = lambda served: woken.set() if served == 10 else None
        player = threading.Thread(target=echo.play, args=(10,))
        player.start()
        await woken.wait()
        player.join()

    assert lingering(monkeypatch, body) < 10


@pytest.mark.usefixtures("only_with_poller")
def test_lingering_poller_keeps_to_deadlines(monkeypatch: pytest.MonkeyPatch) -> None:
    async def body(echo: Echo) -> None:
        player = threading.Thread(target=echo.play, args=(10,))
        player.start()
        await trio.sleep(0.2)
        player.join()

    assert lingering(monkeypatch, body) < 10


@pytest.mark.usefixtures("only_with_poller")
def test_lingering_poller_returns_to_trio_regularly(monkeypatch: pytest.MonkeyPatch) -> None:
    async def body(echo: Echo) -> None:
        mine, other = socket.socketpair()
        is_over = threading.Event()
        ended = trio.Event()
        poller = current_poller()
        assert poller is not None

        def play() -> None:
            echo.play(10)
            other.send(b"x")
            while not is_over.is_set():
                echo.play(1)
            poller.call_soon(ended.set)

        player = threading.Thread(target=play)
        player.start()
        with mine, other:
            await trio.lowlevel.wait_readable(mine)
            is_over.set()
            await ended.wait()

    assert lingering(monkeypatch, body, stint_s=0.05) < 10
