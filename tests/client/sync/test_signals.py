"""Signal handlers that raise, or call the client, while the blocking client waits, over real sockets."""

from __future__ import annotations

import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import FrameType

import pytest

import coord
from coord.client.sync.client import BlockingClient
from coord.errors import ClientClosed, ConnectionFailed
from tests.client.fake_node import FakeNode
from tests.client.recipes.blocking_rig import served, wait_until
from tests.client.threaded_fakes import listening

# Python drops an exception that is raised while it closes a generator or runs a destructor, and warns about it.
pytestmark = pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")

SOURCE = str(Path(coord.__file__).parent)
LIMIT_S = 0.05
AGAIN_S = 3.0
"""The CBOR encoder, written in C, drops exceptions raised during its few microseconds. The signal is then repeated."""


class GiveUp(BaseException):
    """An exception that `except Exception` does not catch."""


RAISED = [TimeoutError, ConnectionResetError, ConnectionFailed, GiveUp]


@contextmanager
def alarm(handler: Callable[[], object], after_s: float = LIMIT_S) -> Iterator[None]:
    """Run `handler` as a signal handler after `after_s`."""
    before = signal.signal(signal.SIGALRM, lambda *_: handler())
    signal.setitimer(signal.ITIMER_REAL, after_s, AGAIN_S)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)


def raising(kind: type[BaseException]) -> Callable[[], None]:
    def handler() -> None:
        raise kind("mine")

    return handler


def watch(client: BlockingClient) -> None:
    with client.watch("never") as batches:
        next(iter(batches))


def lock(client: BlockingClient) -> None:
    with client.session() as session, session.lock("busy"):
        raise AssertionError


def lead(client: BlockingClient) -> None:
    with client.session() as session, session.lead("busy"):
        raise AssertionError


def meet(client: BlockingClient) -> None:
    with client.session() as session, session.double_barrier("alone", 2):
        raise AssertionError


def observe(client: BlockingClient) -> None:
    with client.observe("nobody") as owners:
        assert owners.next() is None
        owners.next()


def discover(client: BlockingClient) -> None:
    with client.discover("nothing") as instances:
        instances.changed()


def register(client: BlockingClient) -> None:
    with client.session() as session, session.register("api", "a:1", check=lambda: False) as registration:
        registration.wait_registered()


WAITS = {
    "watch": watch,
    "lock": lock,
    "lead": lead,
    "double barrier": meet,
    "observe": observe,
    "discover": discover,
    "register": register,
    "queue": lambda client: client.queue("empty").get(),
    "barrier": lambda client: client.barrier("up").wait(),
}


@pytest.mark.slow
@pytest.mark.parametrize("wait", WAITS.values(), ids=WAITS)
def test_any_exception_of_a_handler_ends_an_endless_wait(wait: Callable[[BlockingClient], object]) -> None:
    with served() as (node, listener), coord.connect_sync(listener.endpoint) as other, other.session() as holder:
        other.barrier("up").hold()
        with holder.lock("busy"), coord.connect_sync(listener.endpoint) as client:
            for kind in RAISED:
                with pytest.raises(kind, match="mine"), alarm(raising(kind)):
                    wait(client)
                # S26: no key or lease is left behind, and the client still works.
                wait_until(lambda: node.leases_left == [holder.lease])
                assert len(node.keys_below(b"busy/")) == 1
                client.put("k", b"v")


CALLS: dict[str, Callable[[BlockingClient], object]] = {
    "get": lambda client: client.get("k"),
    "put": lambda client: client.put("k", b"v"),
    "put_many": lambda client: client.put_many({"k": b"v", "l": b"w"}),
    "txn": lambda client: client.txn(then=[coord.op.get("k")]),
    "watch": lambda client: client.watch("k"),
    "session": lambda client: client.session().__enter__(),
    "discover": lambda client: client.discover("api").__enter__(),
    "queue": lambda client: client.queue("jobs").get(),
}


@pytest.mark.slow
@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
def test_any_exception_of_a_handler_ends_an_unanswered_call(call: Callable[[BlockingClient], object]) -> None:
    with listening(FakeNode()) as (listener,), coord.connect_sync(listener.endpoint, timeout=60) as client:
        client.put("k", b"v")
        for kind in RAISED:
            listener.node.is_silent = True
            # After the exception, the client tries for up to a second to undo what the call may have done.
            began = time.monotonic()
            with pytest.raises(kind, match="mine"), alarm(raising(kind)):
                call(client)
            assert time.monotonic() - began < 10
            listener.node.is_silent = False
            assert client.get("k") is not None


class ReentrantCaller:
    """Calls `work` in this thread at switch point number `at` of the client's code.

    A signal handler or a destructor can run when a function starts, and when a function written in C returns.
    """

    def __init__(self, at: int, work: Callable[[], object]) -> None:
        self.left = at
        self.work = work

    def __enter__(self) -> ReentrantCaller:
        sys.setprofile(self)
        return self

    def __exit__(self, *_: object) -> None:
        sys.setprofile(None)

    def __call__(self, frame: FrameType, event: str, _: object) -> None:
        if event in ("call", "c_return") and frame.f_code.co_filename.startswith(SOURCE):
            self.left -= 1
            if not self.left:
                sys.setprofile(None)
                self.work()


def run_at_every_point(scenario: Callable[[], object], work: Callable[[], object]) -> int:
    """Run a scenario repeatedly, with `work` called a little later each time. Return the number of runs."""
    for at in range(1, 100_000):
        within = ReentrantCaller(at, work)
        with within:
            scenario()
        if within.left > 0:
            return at
    raise AssertionError


def test_a_reentrant_call_is_answered_at_any_point_of_the_outer_call() -> None:
    with listening(FakeNode()) as (listener,), coord.connect_sync(listener.endpoint, timeout=5) as client:
        beats = 0

        def beat() -> None:
            nonlocal beats
            beats += 1
            client.put("beat", b"%d" % beats)

        def scenario() -> None:
            assert client.put("k", b"%d" % beats)
            kv = client.get("k")
            assert kv is not None
            assert kv.value in (b"%d" % beats, b"%d" % (beats - 1))

        began = time.monotonic()
        assert run_at_every_point(scenario, beat) > 50
        # No call waited for its timeout. No sequence number is left open, and none was used twice.
        assert time.monotonic() - began < 60
        kv = client.get("beat")
        assert kv is not None
        assert kv.value == b"%d" % beats
        assert len(listener.node.applied) == len(set(listener.node.applied))


@pytest.mark.slow
def test_a_session_may_be_used_from_within_its_own_calls() -> None:
    with (
        served() as (node, listener),
        coord.connect_sync(listener.endpoint, timeout=5) as client,
        client.session() as session,
    ):

        def hold_another() -> None:
            with session.lock("inner"):
                pass

        def scenario() -> None:
            with session.lock("outer", wait=5):
                pass

        assert run_at_every_point(scenario, hold_another) > 100
        assert node.keys_below(b"inner/") == node.keys_below(b"outer/") == []


def test_a_handler_that_raises_at_any_line_costs_a_watch_no_batch() -> None:
    with listening(FakeNode()) as (listener,), coord.connect_sync(listener.endpoint, timeout=5) as client:
        seen = []
        with client.watch("k") as batches:
            for at in range(1, 100_000):
                listener.put(b"k", b"%d" % at)
                within = ReentrantCaller(at, raising(TimeoutError))
                while len(seen) < at:
                    with suppress(TimeoutError), within:
                        batch = batches.next(5)
                        seen.append(batch.events[0].kv.value)
                if within.left > 0:
                    break
        assert at > 5
        assert seen == [b"%d" % number for number in range(1, at + 1)]


def test_a_handler_can_close_a_waiting_watch_but_cannot_read_it() -> None:
    with listening(FakeNode()) as (listener,), coord.connect_sync(listener.endpoint) as client:
        with client.watch("never") as batches:
            with pytest.raises(ValueError, match="create a separate watch"), alarm(lambda: batches.next(1)):
                batches.next()
            began = time.monotonic()
            with pytest.raises(ClientClosed), alarm(batches.close):
                batches.next()
        with client.watch("never") as batches:
            timer = threading.Timer(LIMIT_S, batches.close)
            timer.start()
            with pytest.raises(ClientClosed):
                batches.next()
            timer.join()
        assert time.monotonic() - began < 4


@pytest.mark.parametrize("call", [CALLS["get"], CALLS["queue"]])
def test_a_client_may_be_closed_from_within_its_calls(call: Callable[[BlockingClient], object]) -> None:
    with listening(FakeNode()) as (listener,), coord.connect_sync(listener.endpoint, timeout=30) as client:
        client.put("k", b"v")
        listener.node.is_silent = True
        with pytest.raises(ClientClosed), alarm(client.close):
            call(client)


def test_a_handler_can_get_from_a_queue_during_a_wait_for_it() -> None:
    with served() as (_, listener), coord.connect_sync(listener.endpoint) as client:
        jobs = client.queue("jobs")
        taken = []

        def put_and_take() -> None:
            jobs.put(b"inner")
            taken.append(jobs.get(5))
            jobs.put(b"outer")

        with alarm(put_and_take):
            assert {jobs.get(5), *taken} == {b"inner", b"outer"}
