"""Functions that run on one process of many, with the blocking client."""

from __future__ import annotations

import threading

import pytest

import coord
from coord.client.recipes.election import BlockingLeadership
from coord.client.sync.client import BlockingClient
from coord.errors import ClientClosed, LeadershipLost
from tests.client.recipes.blocking_rig import ManualClock, a_client, ended, in_thread, served, wait_until


@pytest.mark.slow
def test_one_process_runs_the_function_again_after_a_loss_and_then_the_next_one() -> None:
    begun: list[tuple[str, BlockingLeadership]] = []
    may_end = threading.Event()

    @coord.elected("cleaner")
    def clean(client: BlockingClient, leadership: BlockingLeadership, name: str) -> None:
        begun.append((name, leadership))
        while not may_end.wait(0.01):
            leadership.check()
        client.put("cleaned", name.encode(), fence=leadership)

    with served() as (node, listener), a_client(listener) as client, a_client(listener, seed=2) as other:
        first, its_errors = in_thread(lambda: clean(client, "a"))
        wait_until(lambda: len(begun) == 1)
        client.delete(begun[0][1].key)
        wait_until(lambda: len(begun) == 2)
        second, errors = in_thread(lambda: clean(other, "b"))
        wait_until(lambda: len(node.keys_below(b"cleaner/")) == 2)
        assert [name for name, _ in begun] == ["a", "a"]
        may_end.set()
        for thread in (first, second):
            ended(thread)
        assert (its_errors, errors) == ([], [])
        assert [name for name, _ in begun] == ["a", "a", "b"]


def test_during_the_margin_a_thread_has_lost_and_its_key_stays() -> None:
    clock = ManualClock()

    @coord.elected("primary", ttl=10, margin=20)
    def serve(client: BlockingClient, leadership: BlockingLeadership) -> None:
        assert [node.rig.machine.lease_ttl(lease) for lease in node.leases_left] == [30]
        assert leadership.remaining_s == 9
        clock.advance(client, 9)
        assert leadership.lost.is_set()
        assert leadership.remaining_s == 0
        with pytest.raises(LeadershipLost):
            client.put("late", b"")
        assert client.get(leadership.key) is not None
        raise KeyError("stopped")

    with served() as (node, listener), a_client(listener, clock=clock) as client:
        with pytest.raises(KeyError, match="stopped"):
            serve(client)
        assert node.leases_left == []
        with client.session(10, margin=20).again() as session:
            assert (session.ttl_s, node.rig.machine.lease_ttl(session.lease)) == (10, 30)


def test_an_error_of_the_function_propagates() -> None:
    @coord.elected("cleaner")
    def clean(client: BlockingClient, leadership: BlockingLeadership) -> None:
        raise KeyError("of its own")

    with served() as (_, listener), a_client(listener) as client, pytest.raises(KeyError, match="of its own"):
        clean(client)


def test_a_call_that_waits_ends_when_its_client_is_closed() -> None:
    @coord.elected("cleaner")
    def clean(client: BlockingClient, leadership: BlockingLeadership) -> None:
        raise AssertionError

    with served() as (node, listener), a_client(listener) as leader, a_client(listener, seed=2) as client:
        with leader.session() as session, session.lead("cleaner"):
            waiting, raised = in_thread(lambda: clean(client))
            wait_until(lambda: len(node.keys_below(b"cleaner/")) == 2)
            client.close()
            ended(waiting)
        assert [type(error) for error in raised] == [ClientClosed]
