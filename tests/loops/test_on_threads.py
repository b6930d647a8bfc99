"""The event loop of the blocking client: files, timers, what other threads ask for, and its end."""

from __future__ import annotations

import socket
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from random import Random
from typing import Any

import pytest

from coord.errors import BusyError
from coord.loops.current import current_loop
from coord.loops.loop import Loop
from coord.loops.on_threads.scheduler import STALE_TIMERS, Scheduler
from coord.loops.primitives import ClosedError
from simulators.loops.virtual import VirtualScheduler, run_on_threads


@contextmanager
def a_pair() -> Iterator[tuple[socket.socket, socket.socket]]:
    one, other = socket.socketpair()
    with one, other:
        one.setblocking(False)
        other.setblocking(False)
        yield one, other


def fill(one: socket.socket) -> None:
    """Send until no more fits."""
    with suppress(BlockingIOError):
        while True:
            one.send(bytes(65536))


async def outcome(wait: Callable[[], Awaitable[object]], outcomes: list[object]) -> None:
    try:
        await wait()
        outcomes.append("ready")
    except (ClosedError, BusyError) as error:
        outcomes.append(type(error))


async def run_pending(loop: Loop) -> None:
    for _ in range(5):
        await loop.checkpoint()


# ---- files


def test_a_reader_and_a_writer_wait_for_one_file_side_by_side() -> None:
    async def main() -> None:
        loop = current_loop()
        outcomes = list[object]()
        with a_pair() as (one, other):
            fill(one)
            async with loop.nursery() as nursery:
                nursery.start_soon(outcome, lambda: loop.wait_readable(one.fileno()), outcomes)
                nursery.start_soon(outcome, lambda: loop.wait_writable(one.fileno()), outcomes)
                await run_pending(loop)
                assert outcomes == []
                other.send(b"x")
                await run_pending(loop)
                assert outcomes == ["ready"]
                with suppress(BlockingIOError):
                    while True:
                        other.recv(1 << 20)
            assert outcomes == ["ready", "ready"]

    run_on_threads(main)


def test_a_connection_that_breaks_wakes_its_reader_and_its_writer() -> None:
    async def main() -> None:
        loop = current_loop()
        outcomes = list[object]()
        with a_pair() as (one, other):
            fill(one)
            async with loop.nursery() as nursery:
                nursery.start_soon(outcome, lambda: loop.wait_readable(one.fileno()), outcomes)
                nursery.start_soon(outcome, lambda: loop.wait_writable(one.fileno()), outcomes)
                await run_pending(loop)
                other.close()
            assert outcomes == ["ready", "ready"]

    run_on_threads(main)


def test_a_second_reader_is_refused_and_closing_wakes_the_first() -> None:
    async def main() -> None:
        loop = current_loop()
        outcomes = list[object]()
        with a_pair() as (one, _):
            fd = one.fileno()
            async with loop.nursery() as nursery:
                nursery.start_soon(outcome, lambda: loop.wait_readable(fd), outcomes)
                nursery.start_soon(outcome, lambda: loop.wait_readable(fd), outcomes)
                await run_pending(loop)
                assert outcomes == [BusyError]
                loop.notify_closing(fd)
            assert outcomes == [BusyError, ClosedError]

    run_on_threads(main)


def test_a_cancelled_wait_forgets_its_file() -> None:
    """The system may give the file's number to another one."""

    async def main() -> None:
        loop = current_loop()
        with a_pair() as (one, other):
            fd = one.fileno()
            for wait in (loop.wait_readable, loop.wait_readable):
                with loop.within(1) as scope:
                    await wait(fd)
                assert scope.cancelled_caught
            other.send(b"x")
            files: Any = loop.poller()
            files.poll(0)
            assert fd not in dict(files._poll.poll(0))
            await loop.wait_readable(fd)

    run_on_threads(main)


def test_a_reader_runs_until_it_is_stopped_or_fails() -> None:
    async def main() -> None:
        loop = current_loop()
        got = list[bytes]()
        files = loop.poller()
        assert files is not None
        with a_pair() as (one, other):

            def read() -> None:
                got.append(one.recv(100))
                if got[-1] == b"last":
                    files.stop_reader(one.fileno())
                if got[-1] == b"bad":
                    raise ValueError("bad")

            for word in (b"last", b"bad"):
                other.send(b"first")
                async with loop.nursery() as nursery:

                    async def say(word: bytes = word) -> None:
                        await run_pending(loop)
                        other.send(word)

                    nursery.start_soon(say)
                    if word == b"bad":
                        with pytest.raises(ValueError, match="bad"):
                            await files.run_reader(one.fileno(), read)
                    else:
                        await files.run_reader(one.fileno(), read)
            with loop.within(1) as scope:
                await files.run_reader(one.fileno(), read)
            assert scope.cancelled_caught
            other.send(b"to nobody")
            await run_pending(loop)
        assert got == [b"first", b"last", b"first", b"bad"]

    run_on_threads(main)


# ---- timers


def test_timers_run_in_order_though_most_are_cancelled() -> None:
    scheduler = VirtualScheduler()
    randomness = Random(1)
    ran = list[tuple[float, int]]()
    kept = list[tuple[float, int]]()
    timers = []
    for number in range(20 * STALE_TIMERS):
        when = float(randomness.randrange(100))
        timer = scheduler.at(when, lambda when=when, number=number: ran.append((when, number)))  # type: ignore[misc]
        if randomness.random() < 0.1:
            kept.append((when, number))
            timers.append(timer)
        else:
            scheduler.cancel_timer(timer)
    assert len(scheduler._timers) <= 2 * (len(kept) + STALE_TIMERS), "what was given up takes no memory for long"
    while scheduler._timers and scheduler.next_timer() < 1e9:
        scheduler.run_once()
        assert all(when <= scheduler.now() for when, _ in ran)
    for timer in timers:
        scheduler.cancel_timer(timer)  # they have run, and this does nothing
    assert ran == sorted(kept)
    assert scheduler._stale == 0
    scheduler.close()


# ---- other threads


def test_what_many_threads_post_is_all_called_and_in_the_order_of_each() -> None:
    scheduler = Scheduler()
    called = list[tuple[int, int]]()
    threads = 8
    each = 500

    def post(thread: int) -> None:
        for number in range(each):
            scheduler.post(lambda number=number: called.append((thread, number)))  # type: ignore[misc]

    started = [threading.Thread(target=post, args=(thread,)) for thread in range(threads)]
    for thread in started:
        thread.start()
    # Without a timer, it would sleep for an hour if it missed the last of them.
    while len(called) < threads * each:
        scheduler.run_once()
    for thread in started:
        thread.join()
    for number in range(threads):
        assert [at for thread, at in called if thread == number] == list(range(each))
    scheduler.close()


def test_a_post_wakes_a_sleeping_loop_each_time() -> None:
    scheduler = Scheduler()
    turns = 300
    called = threading.Semaphore(0)

    def post() -> None:
        for _ in range(turns):
            scheduler.post(called.release)
            called.acquire()
        scheduler.post(lambda: ended.append(True))

    ended: list[bool] = []
    thread = threading.Thread(target=post)
    thread.start()
    while not ended:
        scheduler.run_once()
    thread.join()
    scheduler.close()


def test_a_post_from_a_posted_function_is_called_too() -> None:
    scheduler = Scheduler()
    called = list[str]()
    scheduler.post(lambda: (called.append("first"), scheduler.post(lambda: called.append("second"))))
    while len(called) < 2:
        scheduler.run_once()
    assert called == ["first", "second"]
    scheduler.close()


def test_a_closed_loop_has_freed_its_files_and_ignores_posts() -> None:
    scheduler = Scheduler()
    scheduler._is_asleep = True
    scheduler.close()
    assert (scheduler._wakeup_reader.fileno(), scheduler._wakeup_writer.fileno()) == (-1, -1)
    for _ in range(3):
        scheduler.post(lambda: None)


# ---- cancellation


def test_a_task_whose_abort_fails_is_woken_and_then_cancelled() -> None:
    async def main() -> None:
        loop = current_loop()
        outcomes = list[str]()
        with loop.scope() as scope:
            async with loop.nursery() as nursery:

                async def stay() -> None:
                    task = loop.task()
                    nursery.start_soon(wake, task)
                    await loop.wait(lambda _: loop.abort_failed)
                    outcomes.append("woken")
                    await loop.sleep_forever()

                async def wake(task: object) -> None:
                    scope.cancel()
                    with loop.scope(shield=True):
                        await loop.sleep(1)
                    loop.wake(task)

                nursery.start_soon(stay)
        assert outcomes == ["woken"]
        assert loop.now() == 1

    run_on_threads(main)
