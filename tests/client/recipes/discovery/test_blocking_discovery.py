"""Live views of a service in the blocking client."""

from __future__ import annotations

import itertools
import json
import os
import threading
from collections import Counter

import pytest

import coord
from coord.client.sync.client import BlockingClient
from coord.errors import ClientClosed, ConnectionFailed, NoInstance
from tests.client.recipes.blocking_rig import a_client, ended, in_thread, served, wait_until

LEASES = itertools.count(0xABC)


def register(client: BlockingClient, address: str, **metadata: str) -> int:
    lease = client.lease_grant(60, lease=next(LEASES)).id
    document = json.dumps({"address": address, "metadata": metadata})
    client.put(f"api/instance/{lease:x}", document.encode(), lease=lease)
    return lease


def test_a_view_follows_added_and_removed_instances() -> None:
    with served() as (_, listener), a_client(listener) as client, a_client(listener, seed=2) as other:
        lease = register(client, "10.0.0.1:80", zone="a")
        with other.discover("api") as api:
            assert [str(instance) for instance in api] == ["10.0.0.1:80"]
            assert api.pick().metadata == {"zone": "a"}
            known = api.version
            with pytest.raises(TimeoutError, match=r"of api have not changed within 0\.05 s"):
                api.changed(timeout=0.05)
            register(client, "10.0.0.2:80")
            assert len(api.changed(known, timeout=5)) == 2
            assert len(api.changed(known)) == 2  # returns at once: the view has changed since `known`
            client.lease_revoke(lease)
            wait_until(lambda: [str(instance) for instance in api] == ["10.0.0.2:80"])
            assert len({str(api.pick("random")) for _ in range(10)}) == 1
            with pytest.raises(NoInstance, match=r"no instance of .* matches"):
                api.pick(where=lambda instance: False)
            assert not api.is_stale


@pytest.mark.slow
def test_a_view_keeps_the_last_list_and_is_stale_during_an_outage() -> None:
    with served() as (node, listener), a_client(listener) as client:
        register(client, "10.0.0.1:80")
        with client.discover("api") as api:
            listener.stop()
            try:
                wait_until(lambda: api.is_stale)
                assert api.stale_since is not None
                assert str(api.pick()) == "10.0.0.1:80"
            finally:
                listener.start()
            wait_until(lambda: not api.is_stale)
            assert api.stale_since is None
            assert node.sessions


def test_a_view_that_was_left_has_the_last_list() -> None:
    with served() as (_, listener), a_client(listener) as client:
        register(client, "10.0.0.1:80")
        with client.discover("api") as api:
            known = api.version
            waiting, raised = in_thread(lambda: api.changed(known))
        ended(waiting)
        assert [type(error) for error in raised] == [ClientClosed]
        assert api.is_stale
        assert str(api.pick()) == "10.0.0.1:80"


def test_threads_that_use_instances_are_counted_right() -> None:
    with served() as (_, listener), a_client(listener) as client:
        for number in range(4):
            register(client, f"10.0.0.{number}:80")
        with client.discover("api") as api:
            begun = threading.Barrier(8)
            used: list[str] = []

            def work() -> None:
                begun.wait(5)
                with api.use() as instance:
                    used.append(str(instance))
                    begun.wait(5)
                for _ in range(200):
                    with api.use():
                        pass

            threads = [in_thread(work) for _ in range(8)]
            for thread, raised in threads:
                ended(thread)
                assert raised == []
            # Each instance was used twice: the least used one is always picked next.
            assert set(Counter(used).values()) == {2}
            assert not api._service.picker._in_use


@pytest.mark.slow
def test_the_view_of_a_forked_process_goes_on_by_itself() -> None:
    with served() as (_, listener), a_client(listener) as client, a_client(listener, seed=2) as other:
        register(client, "10.0.0.1:80")
        with other.discover("api") as api:
            read, write = os.pipe()
            child = os.fork()
            if not child:
                known = api.version
                os.write(write, b"ready")
                try:
                    seen = len(api.changed(known, timeout=5))
                except TimeoutError:
                    seen = 0
                os.write(write, b"%d" % seen)
                os._exit(0)
            assert os.read(read, 5) == b"ready"
            register(client, "10.0.0.2:80")
            assert os.read(read, 1) == b"2"
            os.waitpid(child, 0)
            os.close(read)
            os.close(write)
            wait_until(lambda: len(api) == 2)


@pytest.mark.slow
def test_the_first_read_in_a_forked_process_is_current(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.client.recipes.cache.informer.CATCH_UP_S", 60.0)
    with served() as (_, listener), a_client(listener) as client, a_client(listener, seed=2) as other:
        old = register(client, "old:80")
        with other.discover("api") as api:
            read, write = os.pipe()
            child = os.fork()
            if not child:
                os.read(read, 1)
                os._exit(0 if [one.address for one in api] == ["new:80"] and not api.is_stale else 1)
            register(client, "new:80")
            client.lease_revoke(old)
            os.write(write, b"!")
            assert os.waitpid(child, 0)[1] == 0
            os.close(read)
            os.close(write)


def test_entering_raises_for_no_connection_or_an_invalid_name() -> None:
    with coord.connect_sync("127.0.0.1:1", timeout=0.2) as client:
        with pytest.raises(ConnectionFailed), client.discover("api"):
            raise AssertionError
        with pytest.raises(ValueError, match="is not a valid service name"):
            client.discover("")
