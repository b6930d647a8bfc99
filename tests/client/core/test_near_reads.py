"""How a client measures its connections, and chooses one for serializable reads."""

from __future__ import annotations

from random import Random

import pytest

from coord.client.connection.endpoints import Endpoint, Rotation
from coord.client.core.calls import Connection
from coord.client.core.client_core import ClientCore
from coord.client.core.near_reads import NearReads
from coord.limits import REQUESTS_OPEN_PER_CONNECTION


def connected(active_s, other_s, **state):
    endpoint = Endpoint("n", 1)
    active = Connection(endpoint, round_trips_s=(active_s,))
    other = Connection(endpoint, round_trips_s=(other_s,), **state)
    return NearReads(ClientCore(Rotation([endpoint], Random(0)), active=active, connections=[active, other])), other


@pytest.mark.parametrize(
    ("active_s", "other_s", "is_chosen", "searches"),
    [(0.012, 0.001, True, False), (0.012, 0.003, False, False), (0.1, 0.05, True, True), (0.1, 0.06, False, True)],
)
def test_only_a_much_nearer_member_is_chosen(active_s, other_s, is_chosen, searches):
    near, other = connected(active_s, other_s)
    assert not near.wants_connection
    assert not near.is_worth_keeping(other)
    assert near.choose(0) is (other if is_chosen else None)
    assert near.is_worth_keeping(other) is is_chosen
    assert near.wants_connection is searches


@pytest.mark.parametrize(
    "state",
    [
        {"is_silent": True},
        {"is_leaving": True},
        {"is_behind": True},
        {"rests_until": 1},
        {"pending": dict.fromkeys(range(REQUESTS_OPEN_PER_CONNECTION))},
    ],
)
def test_one_that_does_not_serve_gets_no_read_and_one_that_has_failed_is_replaced(state):
    near, other = connected(0.1, 0.001, **state)
    assert near.choose(0) is None
    assert near.wants_connection is other.has_failed
    assert near.is_worth_keeping(other) is not other.has_failed


def test_probes_are_rare_and_do_not_pile_up():
    near, other = connected(0.1, 0.001)
    assert [near.probe(now) for now in (0, 1.9, 2)] == [True, False, True]
    assert len(other.control_requests) == 1
    near.core.connections.remove(other)
    assert not near.probe(10)


@pytest.mark.parametrize("is_receiving", [False, True])
def test_three_slow_probes_count_unless_they_waited_behind_large_answers(is_receiving):
    near, other = connected(0.1, 0.001)
    for now in (2, 4, 6):
        assert near.choose(now) is other
        near.probe(now)
        other.heard_at = now + 1
        other.partial_at = now + 0.5 if is_receiving else 0
        number, (_, answered) = other.own_requests.popitem()
        answered(None, [number, 1, False])
    assert near.choose(8) is (other if is_receiving else None)
    assert other.round_trips_s == ((0.001,) if is_receiving else (1, 1, 1))


def test_reads_go_on_at_the_near_member_while_all_others_are_lost():
    near, other = connected(0.1, 0.001)
    near.core.lost(near.core.active, "reset", 0)
    assert near.choose(0) is other
    other.is_silent = True
    assert near.choose(0) is None
