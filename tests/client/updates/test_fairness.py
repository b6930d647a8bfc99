"""Busy clients that compete rest together, so that a slower one gets its writes in. Nobody else rests."""

from __future__ import annotations

import pytest
import trio

from coord.client.updates.aio import Updates
from coord.client.updates.pace import BUSY_S, REST_S, Pace
from coord.client.updates.turns import Lines, Turn
from tests.client.recipes.async_rig import run_scenario
from tests.client.updates.rig import add_one, delay, scenario

CALLS = {"update": lambda client: client.update("n", add_one), "increment": lambda client: client.increment("n")}


@pytest.mark.slow
@pytest.mark.parametrize(("name", "rivals", "tasks"), [("update", 8, 1), ("increment", 8, 3), ("increment", 2, 1)])
def test_a_slow_client_finishes_beside_busy_ones(name, rivals, tasks):
    async def keep_busy(client):
        while True:
            await CALLS[name](client)

    async def play(node, network, clients):
        slow, *busy = clients
        delay(slow, 0.05)
        async with trio.open_nursery() as nursery:
            for place, client in enumerate(busy):
                delay(client, 0.01 + place / 2000)
                for _ in range(tasks):
                    nursery.start_soon(keep_busy, client)
            for _ in range(3):
                await trio.sleep(0.5)
                began = trio.current_time()
                await CALLS[name](slow)
                assert trio.current_time() - began < 3.5
            nursery.cancel_scope.cancel()

    run_scenario(play, rivals + 1)


def rested_s(call_s, gap_s, tries=2):
    """Return how long a client rests in a minute, if each of its calls takes `tries` attempts."""
    pace = Pace()
    now = 0.0
    total_s = 0.0
    revision = 1
    while now < 60:
        pace.resume(now)
        rest_s = max(pace.rest_from + pace.rest_s - now, 0.0)
        total_s += rest_s
        now += rest_s + call_s
        revision += 1
        pace.note_write(revision, tries, call_s, now)
        pace.pause(now)
        now += gap_s
    return total_s


def test_only_a_busy_client_rests_and_not_for_long():
    assert rested_s(0.01, 0.011) == 0
    for call_s in (0.01, 0.037):
        rest_s = REST_S + 8 * call_s / 2
        assert 60 * rest_s / (2 * BUSY_S + rest_s) * 0.9 < rested_s(call_s, 0.001) < 60 * rest_s / (BUSY_S + rest_s)


def test_a_client_that_loses_no_race_never_rests():
    assert rested_s(0.01, 0.001, tries=1) == 0


@scenario(versions=[7])
async def test_an_add_does_not_wait_for_a_rest_but_a_compare_and_set_does(node, network, client):
    for by, rest_s in ((1, 0), (2**70, REST_S), (1, REST_S)):
        await client.update("n", lambda value: value or b"0")
        pace = Updates.of(client._driver).lines.idle[b"n"].pace
        pace.rest_from = trio.current_time()
        pace.rest_s = REST_S
        await client.increment("n", by)
        assert trio.current_time() - pace.rest_from == pytest.approx(rest_s, abs=0.01)


def test_a_rest_leaves_a_short_timeout_most_of_its_time():
    turn = Turn(b"n", 0.1)
    line = Lines().join(turn, 10.0)
    line.pace.rest_from = 10.0
    line.pace.rest_s = REST_S
    assert line.due(turn) == 10.025
