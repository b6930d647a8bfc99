"""The thread of a blocking client: when it fails, when destructors run in it, and when the program ends."""

from __future__ import annotations

import subprocess
import sys
import threading
from collections.abc import Callable

import pytest

import coord
from coord.client.sync.client import BlockingClient
from coord.client.sync.portal import Portal
from coord.errors import ClientClosed
from tests.client.fake_node import FakeNode
from tests.client.recipes.blocking_rig import ended, in_thread, wait_until
from tests.client.threaded_fakes import listening


def portal_of(client: BlockingClient) -> Portal:
    portal = client._driver._portal
    assert portal is not None
    return portal


@pytest.mark.slow
def test_a_portal_that_fails_ends_all_waiting_callers_with_the_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    reported: list[object] = []
    monkeypatch.setattr(threading, "excepthook", lambda hook: reported.append(hook.exc_value))
    broken = MemoryError("no memory left")

    def fail() -> None:
        raise broken

    with listening(FakeNode()) as (listener,), coord.connect_sync(listener.endpoint, timeout=60) as client:
        client.put("k", b"v")
        portal = portal_of(client)
        node = listener.node
        node.is_silent = True
        frames = len(node.frames)
        waits: list[Callable[[], object]] = [
            lambda: client.get("k"),
            lambda: client.put("k", b"w"),
            client.queue("q").get,
        ]
        callers = [in_thread(wait) for wait in waits]
        wait_until(lambda: len(node.frames) >= frames + 2)
        portal.post(fail)
        for thread, raised in callers:
            ended(thread)
            (error,) = raised
            assert isinstance(error, ClientClosed)
            assert isinstance(error, coord.OutcomeUnknown), "the put was sent"
            assert str(error) == f"the client failed: {broken!r}"
            assert error.__cause__ is broken
        assert reported == [broken], "the thread's end is reported like that of any thread"
        node.is_silent = False
        pair = client.get("k")
        assert pair is not None, "the next call starts another thread"
        assert portal_of(client) is not portal


def test_a_destructor_in_the_clients_own_thread_may_call_the_client() -> None:
    answers: list[object] = []

    class Late:
        def __del__(self) -> None:
            answers.append(threading.current_thread().name)
            answers.append(client.put("late", b"v"))

    with listening(FakeNode()) as (listener,), coord.connect_sync(listener.endpoint) as client:
        client.put("k", b"v")
        garbage = [Late()]
        portal_of(client).post(garbage.clear)
        wait_until(lambda: len(answers) == 2)
        assert answers == ["coord client", 3]
        assert client.get("late") is not None


PROGRAM = """
import sys, threading
import coord

client = coord.connect_sync(sys.argv[1])
client.put("k", b"v")
session = client.session().__enter__()
watch = client.watch("k").__enter__()
threading.Thread(target=client.queue("never").get, daemon=True).start()
print("ends", flush=True)
"""


@pytest.mark.slow
def test_a_client_that_was_never_closed_ends_with_its_program() -> None:
    with listening(FakeNode()) as (listener,):
        program = [sys.executable, "-c", PROGRAM, listener.endpoint]
        done = subprocess.run(program, check=False, timeout=60, capture_output=True, text=True)
        assert (done.returncode, done.stdout, done.stderr) == (0, "ends\n", "")
        wait_until(lambda: not listener.node.sessions)
