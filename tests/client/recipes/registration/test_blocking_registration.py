"""Registrations of the blocking client: they outlive lost leases, and follow their health checks."""

# ruff: noqa: SIM117  # nested blocks, as programs write them

from __future__ import annotations

import asyncio
import json
import os
import threading
import time

import pytest

import coord
from coord.errors import ClientClosed, SessionLost
from tests.client.recipes.blocking_rig import ManualClock, a_client, served, wait_until

ADDRESS = "10.0.0.5:80"


def test_an_instance_is_registered_while_the_block_runs() -> None:
    with served() as (node, listener), a_client(listener) as client, client.session() as session:
        with session.register("api", ADDRESS, metadata={"zone": "a"}) as registration:
            assert node.keys_below(b"api/") == [b"api/instance/%x" % session.lease]
            kv = client.get(b"api/instance/%x" % session.lease)
            assert kv is not None
            assert json.loads(kv.value) == {"address": ADDRESS, "metadata": {"zone": "a"}}
            assert registration.is_registered
            assert registration.instance.metadata == {"zone": "a"}
            registration.update({"zone": "b"}, timeout=5)
            kv = client.get(b"api/instance/%x" % session.lease)
            assert kv is not None
            assert json.loads(kv.value)["metadata"] == {"zone": "b"}
            with pytest.raises(ValueError, match="holds or is waiting for"):
                session.register("api", ADDRESS).__enter__()
        assert node.keys_below(b"api/") == []
        assert "it is being registered" in repr(registration)
        with pytest.raises(ClientClosed):
            registration.wait_registered()
        with session.register("api", ADDRESS):
            assert len(node.keys_below(b"api/")) == 1


def test_it_is_registered_again_after_its_session_is_lost_and_its_block_goes_on() -> None:
    """S28."""
    clock = ManualClock()
    with served() as (node, listener), a_client(listener, clock=clock) as client:
        with client.session(ttl=9) as session:
            first = session.lease
            with session.register("api", ADDRESS) as registration:
                with listener.lock:
                    node.expire(first)
                assert node.keys_below(b"api/") == []
                clock.advance(client, 3)
                wait_until(lambda: session.is_lost)
                registration.wait_registered(5)
                wait_until(lambda: len(node.keys_below(b"api/")) == 1)
                assert registration.instance.lease not in (0, first)
            # At the end of the block, the key and the registration's own lease are gone.
            assert node.keys_below(b"api/") == node.leases_left == []
        with pytest.raises(SessionLost):
            session.register("api", ADDRESS).__enter__()


@pytest.mark.slow
def test_a_key_that_was_deleted_by_mistake_comes_back() -> None:
    with served() as (node, listener), a_client(listener) as client, client.session(ttl=1) as session:
        with session.register("api", ADDRESS):
            client.delete("api/", prefix=True)
            wait_until(lambda: len(node.keys_below(b"api/")) == 1)


@pytest.mark.slow
def test_entering_and_leaving_do_not_fail_for_an_outage() -> None:
    with served() as (node, listener), a_client(listener, timeout=0.3) as client, client.session() as session:
        listener.stop()
        try:
            with session.register("api", ADDRESS) as registration:
                assert not registration.is_registered
                assert registration.why_not
                with pytest.raises(TimeoutError, match=r"registration of api took longer than 0\.05 s"):
                    registration.wait_registered(0.05)
                listener.start()
                registration.wait_registered(5)
                assert len(node.keys_below(b"api/")) == 1
                listener.stop()
        finally:
            listener.start()
        # The session removes the key later, once the node is back.
        wait_until(lambda: node.keys_below(b"api/") == [])


def test_a_check_deregisters_the_instance_and_registers_it_again() -> None:
    health = {"is": False}

    def check() -> bool:
        return health["is"]

    with served() as (node, listener), a_client(listener) as client, client.session() as session:
        with session.register("api", ADDRESS, check=check, check_interval=0.02) as registration:
            time.sleep(0.1)
            assert node.keys_below(b"api/") == []
            assert not registration.is_healthy
            assert registration.why_not == "check: False"
            health["is"] = True
            registration.wait_registered(5)
            assert len(node.keys_below(b"api/")) == 1
            health["is"] = False
            wait_until(lambda: node.keys_below(b"api/") == [])
        assert node.keys_below(b"api/") == []


def test_a_forked_process_deregisters_nothing() -> None:
    """S21."""
    with served() as (node, listener), a_client(listener) as client, client.session() as session:
        with session.register("api", ADDRESS) as registration:
            child = os.fork()
            if not child:
                registration.__exit__(None, None, None)
                session.close()
                client.close()
                os._exit(0)
            os.waitpid(child, 0)
            assert len(node.keys_below(b"api/")) == 1


def test_an_async_check_fails_because_nobody_would_run_it() -> None:
    async def check() -> bool:
        return True

    with served() as (_, listener), a_client(listener) as client, client.session() as session:
        with session.register("api", ADDRESS, check=check) as registration:
            wait_until(lambda: "check: it returned a coroutine, which would never run" in registration.why_not)
            assert not registration.is_registered


def test_a_check_function_that_blocks_delays_nothing_else() -> None:
    is_over = threading.Event()
    with served() as (_, listener), a_client(listener) as client, client.session() as session:
        with session.register("api", ADDRESS, check=lambda: is_over.wait(20), check_timeout=0.05) as registration:
            client.put("k", b"v")
            wait_until(lambda: "no answer within 0.05 s" in registration.why_not)
            is_over.set()


def test_at_most_four_threads_of_a_check_hang_and_the_rest_of_them_keep_no_instance_out() -> None:
    hanging: list[threading.Event] = []
    is_well = threading.Event()

    def check() -> None:
        if not is_well.is_set():
            hanging.append(may_end := threading.Event())
            may_end.wait(60)

    with served() as (_, listener), a_client(listener) as client, client.session() as session:
        registration = session.register("api", ADDRESS, check=check, check_interval=0.01, check_timeout=0.05)
        try:
            for _ in range(2):  # the threads of an earlier block count too
                with registration:
                    wait_until(
                        lambda: (
                            "4 earlier runs of this health check are still hanging" in registration.why_not
                            and len(hanging) >= 4
                        )
                    )
            assert len(hanging) == 4
            is_well.set()
            with registration:
                hanging[0].set()
                registration.wait_registered(5)
        finally:
            for may_end in hanging:
                may_end.set()


def test_runs_of_an_async_check_that_end_by_a_cancellation_do_not_hang() -> None:
    runs = []

    async def check() -> None:
        runs.append(None)
        if len(runs) <= 5:
            raise asyncio.CancelledError

    async def main(endpoint: str) -> None:
        async with coord.connect(endpoint) as client, client.session() as session:
            registration = session.register("api", "a:1", check=check, check_interval=0.01, pass_after=1)
            async with registration, asyncio.timeout(5):
                await registration.wait_registered()

    with served() as (_, listener):
        asyncio.run(main(listener.endpoint))
