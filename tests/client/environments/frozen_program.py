"""A program that uses a client under freezegun. Its arguments are the endpoint, the client, and when time freezes."""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import freezegun

ENDPOINT, KIND, WHEN = sys.argv[1:]
NAME = f"{KIND}-{WHEN}"
WAIT_S = 0.1
# The cluster keeps the real time, and a job does not run on a host whose clock is half a period off.
START = datetime.now(UTC) - timedelta(seconds=5)
FREEZE = freezegun.freeze_time(START)
clock = FREEZE.start() if WHEN == "import" else None

import trio  # noqa: E402

import coord  # noqa: E402


def real_s() -> float:
    return time.clock_gettime(time.CLOCK_MONOTONIC)


def phases():
    """Yield while the time is frozen, and again after the freeze has ended."""
    global clock
    clock = clock or FREEZE.start()
    yield
    FREEZE.stop()
    yield


def jump_soon() -> threading.Thread:
    """Move the faked time by an hour, in the middle of a wait."""
    thread = threading.Timer(WAIT_S / 4, clock.tick, [3600])
    thread.start()
    return thread


def blocking() -> None:
    with coord.connect_sync(ENDPOINT, timeout=60) as client, coord.connect_sync(ENDPOINT, timeout=60) as rival:
        if WHEN == "call":
            client.get("k")
        for _ in phases():
            with client.session() as session, session.lock(NAME):
                rival.put("k", b"")
                began = real_s()
                jump = jump_soon()
                with suppress(coord.LockTimeout), rival.lock(NAME, wait=WAIT_S):
                    raise AssertionError("the lock was lost")
                assert real_s() - began >= WAIT_S
                jump.join()
                session.check()
                assert 0 < client.health(ENDPOINT).took_s < 3600
            queue = client.queue(NAME)
            queue.put(b"item")
            assert queue.get(60) == b"item"
            with suppress(TimeoutError):
                raise AssertionError(queue.get(WAIT_S))


async def on_loop() -> None:
    async with coord.connect(ENDPOINT, timeout=60) as client, coord.connect(ENDPOINT, timeout=60) as rival:
        for _ in phases():
            async with client.session() as session, session.lock(NAME):
                await rival.put("k", b"")
                began = real_s()
                jump = jump_soon()
                with suppress(coord.LockTimeout):
                    async with rival.lock(NAME, wait=WAIT_S):
                        raise AssertionError("the lock was lost")
                assert real_s() - began >= WAIT_S
                jump.join()
                session.check()
                assert 0 < (await client.health(ENDPOINT)).took_s < 3600


def job() -> None:
    """Run a job in one period, move the faked time into the next, and wait for that run."""
    runs = []
    with coord.connect_sync(ENDPOINT, timeout=60) as client:
        supervisor = client.supervisor()

        def work(run) -> None:
            runs.append(run.id)
            if len(runs) == 1:
                clock.tick(3600)
            else:
                supervisor.stop()

        clock.move_to(START - timedelta(hours=1))
        supervisor.job(NAME, work, every=3600)
        supervisor.run()
    assert runs[0] < runs[1], runs


{"blocking": blocking, "asyncio": lambda: asyncio.run(on_loop()), "trio": lambda: trio.run(on_loop), "job": job}[KIND]()
