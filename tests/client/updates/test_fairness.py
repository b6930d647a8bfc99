"""Busy clients rest together, so that a slower one gets its writes in."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from coord.client.updates.pace import BUSY_S, REST_S, Pace
from coord.client.updates.turns import Lines, Turn
from tests.client.recipes.async_rig import run_scenario
from tests.client.updates.rig import add_one, delay

CALLS = {"update": lambda client: client.update("n", add_one), "increment": lambda client: client.increment("n")}


@pytest.mark.slow
@pytest.mark.parametrize(("name", "rivals", "tasks"), [("update", 8, 1), ("increment", 8, 3), ("increment", 1, 1)])
def test_a_slow_client_finishes_beside_busy_ones(name, rivals, tasks):
    async def keep_busy(client):
        while True:
            await CALLS[name](client)

    async def scenario(node, network, clients):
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

    run_scenario(scenario, rivals + 1)


def rested_s(call_s, gap_s):
    """Return how long a lone client rests in a minute."""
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
        pace.note_write(revision, 1, call_s, now)
        pace.pause(now)
        now += gap_s
    return total_s


def test_only_a_busy_client_rests_and_not_for_long():
    assert rested_s(0.01, 0.011) == 0
    for busy in (partial(rested_s, 0.01), partial(rested_s, 0.037)):
        assert 60 * REST_S / (2 * BUSY_S + REST_S) * 0.9 < busy(0.001) < 60 * REST_S / (BUSY_S + REST_S)


def test_a_rest_leaves_a_short_timeout_most_of_its_time():
    turn = Turn(b"n", 0.1)
    line = Lines().join(turn, 10.0)
    line.pace.rest_from = 10.0
    line.pace.rest_s = REST_S
    assert line.due(turn) == 10.025
