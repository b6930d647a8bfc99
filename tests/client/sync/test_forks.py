"""A blocking client that was made before a fork, used in the parent and in its children."""

# ruff: noqa: SIM117  # nested blocks, as programs write them

from __future__ import annotations

import multiprocessing
import os
import pickle
import signal
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

import coord
from coord.client.sync.client import BlockingClient
from tests.client.fake_node import FakeNode
from tests.client.recipes.blocking_rig import in_thread, served, wait_until
from tests.client.threaded_fakes import listening

# The children only make calls and exit, so the warning about forks with threads does not apply.


def in_child(work: Callable[[], object]) -> str:
    """Run `work` in a forked child, which is killed if it hangs. Return what `work` returned or raised."""
    reading, writing = os.pipe()
    child = os.fork()
    if not child:
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(20)
        try:
            report = str(work())
        except BaseException as error:
            report = repr(error)
        os.write(writing, report.encode())
        os._exit(0)
    os.close(writing)
    os.waitpid(child, 0)
    report = os.read(reading, 10_000).decode()
    os.close(reading)
    return report


def test_each_child_has_sessions_and_items_of_its_own() -> None:
    """Children inherit the parent's random state, from which the IDs of leases and items are made."""
    with served() as (_, listener), coord.connect_sync(listener.endpoint, random=Random(1)) as client:
        client.put("k", b"v")

        def work() -> int:
            client.queue("jobs").put(b"item")
            with client.session() as session, session.lock("a", wait=10):
                return session.lease

        leases = {int(in_child(work)) for _ in range(3)}
        assert len(leases) == 3
        assert len(list(client.range("jobs/", prefix=True))) == 3


def test_a_child_disturbs_neither_connections_nor_leases_of_its_parent() -> None:
    with served() as (node, listener), coord.connect_sync(listener.endpoint) as client:
        with client.session(ttl=600) as session, client.watch("k") as watch:
            client.put("x", b"v")
            connections = len(listener.connections)

            def leave_all() -> str:
                watch.close()
                session.close()
                client.close()
                return session.why_lost

            assert "before a fork" in in_child(leave_all)
            client.put("k", b"v")
            assert watch.next(5).events[0].kv.value == b"v"
            session.check()
            assert session.lease in node.leases_left
            # The parent still uses the connections that it had before the forks.
            assert len(listener.connections) == connections


def sockets_to(port: int) -> int:
    """Return how many connections to `port` this process has."""
    count = 0
    for descriptor in Path("/dev/fd").iterdir():
        with suppress(OSError), socket.socket(fileno=os.dup(int(descriptor.name))) as one:
            count += one.getpeername()[1:2] == (port,)
    return count


def test_a_child_closes_the_connections_of_its_parent() -> None:
    """Otherwise the node would not notice that the parent is gone."""
    with listening(FakeNode()) as (listener,), coord.connect_sync(listener.endpoint) as client:
        client.put("k", b"v")
        assert sockets_to(listener.port) == 1
        assert in_child(lambda: sockets_to(listener.port)) == "0"
        client.put("k", b"v")


def test_a_child_may_call_though_another_thread_of_its_parent_was_in_the_middle_of_a_call() -> None:
    with listening(FakeNode()) as (listener,), coord.connect_sync(listener.endpoint, timeout=60) as client:
        client.put("k", b"v")
        listener.node.is_silent = True
        waiting, _ = in_thread(lambda: client.get("k"))
        wait_until(lambda: len(listener.node.reads) > 0)
        reading, writing = os.pipe()
        child = os.fork()
        if not child:
            signal.alarm(20)
            kv = client.get("k", timeout=10)
            os.write(writing, kv.value if kv is not None else b"")
            os._exit(0)
        listener.node.is_silent = False
        for session in tuple(listener.node.sessions):
            session.release()
        os.waitpid(child, 0)
        assert os.read(reading, 10) == b"v"
        os.close(reading)
        os.close(writing)
        waiting.join(10)
        assert not waiting.is_alive()


def test_a_child_does_not_wait_for_a_registration_of_its_parent() -> None:
    with served() as (_, listener), coord.connect_sync(listener.endpoint) as client, client.session() as session:
        with session.register("api", "10.0.0.5:80") as registration:
            registration.wait_registered(5)
            assert "created before a fork" in in_child(registration.wait_registered)
            assert "created before a fork" in in_child(lambda: registration.update({"zone": "a"}))
            registration.update({"zone": "b"}, timeout=5)
            assert registration.is_registered


def test_a_child_does_not_wait_for_its_parent_at_the_end_of_a_double_barrier() -> None:
    with served() as (_, listener), coord.connect_sync(listener.endpoint) as client, client.session() as session:
        with session.double_barrier("step", 1) as barrier:
            assert in_child(lambda: barrier.__exit__(None, None, None)) == "None"


def test_discovery_resumes_in_a_child() -> None:
    with served() as (_, listener), coord.connect_sync(listener.endpoint) as client:
        with client.session() as session, client.discover("api") as api:

            def work() -> object:
                known = api.version
                with client.session() as own, own.register("api", "10.0.0.6:80"):
                    while len(api) < 2:
                        known = api.version if api.changed(known, timeout=5) else known
                    return [instance.address for instance in api]

            with session.register("api", "10.0.0.5:80"):
                api.changed(0, timeout=5)
                assert in_child(work) == "['10.0.0.5:80', '10.0.0.6:80']"


def put_from_worker(client: BlockingClient) -> int:
    with client.session() as session, session.lock("a", wait=10):
        client.put("from-worker", b"v")
        return session.lease


def test_workers_of_multiprocessing_may_be_given_a_client() -> None:
    with served() as (_, listener), coord.connect_sync(listener.endpoint, name="given") as client:
        client.put("k", b"v")
        with multiprocessing.get_context("fork").Pool(2) as workers:
            assert len(set(workers.map(put_from_worker, [client] * 3, chunksize=1))) == 3
        copy = pickle.loads(pickle.dumps(client))
        assert (copy.endpoints, copy._driver.name) == (client.endpoints, "given")


def test_a_child_does_not_wait_for_a_dns_lookup_of_its_parent(monkeypatch: pytest.MonkeyPatch) -> None:
    with listening(FakeNode()) as (listener,):
        real = coord.transport.resolver.socket.getaddrinfo
        is_slow = True
        is_over = threading.Event()

        def look_up(host: str, port: int, **options: int) -> object:
            if is_slow:
                is_over.wait(20)
            return real("127.0.0.1", port, **options)

        monkeypatch.setattr("socket.getaddrinfo", look_up)
        with coord.connect_sync(f"a.example:{listener.port}", timeout=15) as client:
            waiting, _ = in_thread(lambda: client.put("k", b"v"))
            wait_until(lambda: bool(coord.transport.resolver._pending))
            is_slow = False
            assert in_child(lambda: client.put("k", b"v")) == "2"
            is_over.set()
            waiting.join(10)
            assert not waiting.is_alive()
