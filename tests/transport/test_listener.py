"""Listening, and accepting connections while file descriptors run out."""

from __future__ import annotations

import errno
import socket
import sys
from collections import Counter
from contextlib import ExitStack

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from coord.transport.listener import AcceptThrottle, accept_all, listen

from .helpers import run


def test_listens_on_every_address_at_one_port() -> None:
    sockets = listen("localhost", 0)
    try:
        assert len({sock.getsockname()[1] for sock in sockets}) == 1
        assert not any(sock.getblocking() for sock in sockets)
    finally:
        for sock in sockets:
            sock.close()


def test_port_in_use_leaves_nothing_open() -> None:
    [taken] = listen("127.0.0.1", 0)
    with taken, pytest.raises(OSError, match="in use"):
        listen("127.0.0.1", taken.getsockname()[1])


def test_unknown_host() -> None:
    with pytest.raises(OSError):
        listen("192.0.2.1", 0)


class Exhausted:
    """A listening socket whose first accepts fail."""

    family = socket.AF_INET

    def __init__(self, real: socket.socket, errors: list[int]) -> None:
        self.real = real
        self.errors = errors

    def fileno(self) -> int:
        return self.real.fileno()

    def getsockopt(self, *arguments: int) -> object:
        return self.real.getsockopt(*arguments)

    def accept(self) -> tuple[socket.socket, object]:
        if self.errors:
            code = self.errors.pop(0)
            raise OSError(code, "no more")
        return self.real.accept()


def test_accepting_resumes_when_descriptors_are_free_again() -> None:
    clock = MockClock()

    async def main() -> None:
        [real] = listen("127.0.0.1", 0)
        listener = Exhausted(real, [errno.ECONNABORTED, errno.EMFILE, errno.ENFILE, errno.ENOMEM])
        taken: list[socket.socket] = []
        pauses: list[float] = []
        with real, socket.create_connection(real.getsockname()):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(
                    accept_all,
                    listener,
                    taken.append,
                    lambda why, pause_s: pauses.append(pause_s),
                )
                for _ in range(10):
                    await wait_all_tasks_blocked()
                    clock.jump(0.4)
                assert len(taken) == 1
                nursery.cancel_scope.cancel()
        assert pauses == [0.1, 0.2, 0.4]
        assert taken[0].getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        taken[0].close()

    run(main, clock)


def taken_at(count: int) -> list[float]:
    """Let so many connections wait. Return when each was taken, if nothing else takes time."""
    times: list[float] = []

    async def main() -> None:
        [listener] = listen("127.0.0.1", 0)
        with listener, ExitStack() as stack, trio.CancelScope() as scope:

            def take(sock: socket.socket) -> None:
                sock.close()
                times.append(trio.current_time())
                if len(times) == count:
                    scope.cancel()

            for _ in range(count):
                stack.enter_context(socket.create_connection(listener.getsockname()))
            await accept_all(listener, take, lambda why, pause_s: pytest.fail(why))

    run(main, MockClock(autojump_threshold=0))
    return times


def test_a_burst_of_connections_is_throttled_and_a_few_are_accepted_at_once() -> None:
    assert set(taken_at(10)) == {0}
    together = Counter(taken_at(100))
    # Only Linux reports the length of the accept queue.
    assert len(together) > 20 if sys.platform == "linux" else len(together) == 1


@pytest.mark.parametrize(("is_one_by_one", "batch"), [(False, 4), (True, 1)])
def test_connections_are_accepted_one_by_one_on_request(is_one_by_one: bool, batch: int) -> None:
    passes = Counter()

    async def main() -> None:
        [listener] = listen("127.0.0.1", 0)
        with listener, ExitStack() as stack, trio.CancelScope() as scope:

            def take(sock: socket.socket) -> None:
                sock.close()
                passes[trio.lowlevel.current_task()._schedule_points] += 1
                if passes.total() == 9:
                    scope.cancel()

            for _ in range(9):
                stack.enter_context(socket.create_connection(listener.getsockname()))
            await accept_all(listener, take, lambda why, pause_s: pytest.fail(why), lambda: is_one_by_one)

    run(main, MockClock(autojump_threshold=0))
    assert max(passes.values()) == batch


@pytest.mark.parametrize("pass_s", [0.001, 0.005])
def test_the_last_connection_of_a_large_burst_is_accepted_before_its_client_times_out(pass_s: float) -> None:
    taken = Counter(int(at) for at in admitted(2_000, pass_s))
    assert max(taken) < 4
    assert max(taken.values()) < 600, "it does not begin with a rush"


def admitted(waiting: int, pass_s: float) -> list[float]:
    """Return when each connection is taken, if a pass of the loop takes so long."""
    throttle = AcceptThrottle()
    now = 0.0
    times = list[float]()
    while len(times) < waiting:
        now += max(pass_s, throttle.pause_s(waiting - len(times), now))
        times += [now] * throttle.due(now)
    return times


def test_a_busy_loop_takes_several_connections_in_a_pass_but_not_all() -> None:
    def due(passed_s: float) -> int:
        throttle = AcceptThrottle()
        throttle.pause_s(20, 0.0)
        return throttle.due(passed_s)

    assert [due(passed_s) for passed_s in (0.001, 0.022, 10)] == [4, 8, 16]
    assert max(Counter(admitted(2_000, 1.0)).values()) == 16
