"""Updates and increments of the blocking client: threads, forks and closing."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import coord
from coord.client.updates import turns
from coord.errors import ClosedBeforeAnswer, ConnectionFailed
from tests.client.recipes.blocking_rig import a_client, ended, in_thread, served, wait_until
from tests.client.sync.test_forks import in_child
from tests.client.updates.rig import add_one


def test_threads_take_turns_and_each_runs_its_own_change():
    def update(_):
        threads = set()
        client.update("n", lambda value: threads.add(threading.get_ident()) or add_one(value))
        return threads == {threading.get_ident()}

    with served() as (_, listener), a_client(listener, timeout=60) as client, ThreadPoolExecutor(20) as pool:
        assert all(pool.map(update, range(40)))
        assert client.counters.calls <= 3 * 40
        assert sorted(pool.map(lambda _: client.increment("n"), range(40))) == list(range(41, 81))
        assert [client.put_if_absent("k", b"", ttl=60) for _ in range(2)] == [True, False]


def test_change_may_update_the_same_key(monkeypatch):
    monkeypatch.setattr(turns, "TURN_S", 0.01)

    def change(value):
        if value is None:
            client.update("n", lambda _: b"10")
        return add_one(value)

    with served() as (_, listener), a_client(listener) as client:
        client.update("n", change)
        assert client.get("n").value == b"11"


def test_a_forked_child_starts_with_no_turn_taken(monkeypatch):
    monkeypatch.setattr(turns, "TURN_S", 3600.0)
    reports = []

    def change(value):
        if value is None:
            reports.append(in_child(lambda: client.update("n", add_one) and client.increment("n")))
        return add_one(value)

    with served() as (_, listener), a_client(listener) as client:
        client.update("n", change)
        assert (reports, client.get("n").value) == (["2"], b"3")


def test_a_forked_child_shares_no_write_with_its_parent():
    with served() as (node, listener), a_client(listener) as client:
        client.increment("n")
        revision = node.revision
        node.is_silent = True
        thread, raised = in_thread(lambda: client.increment("n", timeout=60))
        wait_until(lambda: node.revision > revision)
        node.is_silent = False
        assert in_child(lambda: client.increment("n")) == "3"
        client.close()
        ended(thread)
        assert {type(error) for error in raised} <= {ClosedBeforeAnswer}


def test_closing_the_client_leaves_a_sent_increment_in_doubt():
    with served() as (node, listener), a_client(listener) as client:
        client.increment("n")
        revision = node.revision
        node.is_silent = True
        thread, raised = in_thread(lambda: client.increment("n"))
        wait_until(lambda: node.revision > revision)
        client.close()
        ended(thread)
        assert [type(error) for error in raised] == [ClosedBeforeAnswer]


def test_the_connect_timeout_applies():
    with served() as (_, listener):
        endpoint = listener.endpoint
    with coord.connect_sync(endpoint, timeout=60, connect_timeout=0.05) as client:
        for call in (lambda: client.increment("n"), lambda: client.update("n", add_one)):
            with pytest.raises(ConnectionFailed, match=r"within 0\.05 s"):
                call()


@pytest.mark.parametrize(("outer_s", "inner_s"), [(0.9, 5), (5, 0.9)])
def test_a_timeout_below_a_second_is_not_spent_behind_a_slow_change(outer_s, inner_s):
    """Programs for 0.8 knew no turns, so a `change` could wait for another update of its key."""

    def change(value):
        if value is None:
            client.update("k", lambda _: b"inner", timeout=inner_s)
        return (value or b"") + b" outer"

    with served() as (_, listener), a_client(listener) as client:
        client.put("ready", b"")
        client.update("k", change, timeout=outer_s)
        assert client.get("k").value == b"inner outer"


def test_threads_share_a_rate_limit_and_closing_ends_their_wait():
    def is_admitted(_):
        try:
            client.rate_limit("r", 5, 100)
        except coord.OverLimit:
            return False
        return True

    with served() as (_, listener), a_client(listener, timeout=60) as client, ThreadPoolExecutor(8) as pool:
        assert client.rate_limit("r", 5, 100, cost=5).remaining == 0
        assert not any(pool.map(is_admitted, range(8)))
        waiter = pool.submit(client.rate_limit, "r", 5, 100, wait=None)
        wait_until(lambda: client.range_response("r/", prefix=True).kvs[0].version == 2)
        client.close()
        assert isinstance(waiter.exception(), coord.ClientClosed)
