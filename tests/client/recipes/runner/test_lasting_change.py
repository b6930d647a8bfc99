"""A wait for a lasting change ignores keys that come and go, and nothing else."""

import pytest
import trio

from coord.client.recipes.runner import run
from coord.client.steps import AwaitChange
from coord.protocol.ops import Op
from tests.client.recipes.async_rig import run_scenario

BRIEF = "put new, delete new"


def seconds_until_the_wait_ends(events, lasting_s=1, gap_s=0.01):
    """Return None if the wait goes on."""
    ends = []

    def steps(since):
        yield AwaitChange(b"q/", since, b"q0", lasting_s=lasting_s)

    async def scenario(node, network, opened):
        async def act():
            for event in events.split(", "):
                await trio.sleep(gap_s)
                verb, _, name = event.partition(" ")
                if verb == "cut":
                    network.cut(*network.nodes)
                elif verb != "idle":
                    node.guarded(None, Op.PUT if verb == "put" else Op.DELETE_RANGE, [f"q/{name}".encode(), b""])

        await opened[0].put("q/old", b"")
        began_at = trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(act)
            with trio.move_on_after(9):
                await run(opened[0]._driver, steps(node.revision + 1))
                ends.append(round(trio.current_time() - began_at))

    run_scenario(scenario)
    return ends[0] if ends else None


@pytest.mark.parametrize(
    ("events", "seconds"),
    [
        (BRIEF, None),
        ("put new", 1),
        ("put old", 0),
        ("delete old", 0),
        ("put new, put new", 1),
        (f"{BRIEF}, put next", 2),
        ("put new, put next, delete next", 1),
        (f"{BRIEF}, cut", 1),
    ],
)
def test_what_ends_the_wait(events, seconds):
    assert seconds_until_the_wait_ends(events) == seconds


def test_a_lost_connection_ends_a_wait_that_has_skipped_a_key():
    assert seconds_until_the_wait_ends(f"{BRIEF}, idle, idle, cut", gap_s=0.6) == 3


def test_a_stream_of_brief_keys_does_not_hide_one_that_lasts():
    assert seconds_until_the_wait_ends(", ".join(["put lasting", *[BRIEF] * 10]), gap_s=0.3) == 1


def test_skipped_keys_do_not_fill_the_buffer_of_the_watch(monkeypatch):
    monkeypatch.setattr("coord.client.core.subscriptions.WATCH_BUFFER_BYTES_MAX", 1000)
    assert seconds_until_the_wait_ends(", ".join([BRIEF] * 100), lasting_s=0.015) is None


def test_an_ordinary_wait_ends_even_for_a_key_that_is_gone_already():
    def steps(since):
        yield AwaitChange(b"q/", since, b"q0")

    async def scenario(node, network, opened):
        since = await opened[0].put("q/new", b"")
        await opened[0].delete("q/new")
        with trio.fail_after(1):
            await run(opened[0]._driver, steps(since))

    run_scenario(scenario)
