"""A running program warns once when all its endpoints belong to another cluster, and does not follow."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from random import Random

import pytest
import trio

import coord
from bench.launcher import until
from coord.cli.waiting import holding
from coord.client.connection.endpoints import ALL_FOREIGN, Rotation, parse_endpoints
from coord.errors import ConnectionCause, ConnectionFailed
from tests.client import trio_fakes
from tests.client.fake_node import FakeNode
from tests.client.recipes.blocking_rig import a_client, served
from tests.client.threaded_fakes import Listener

Wipe = Callable[[Listener], str]
NAMES = ("n1:1", "n2:1", "n3:1")
FOREIGN = ConnectionCause.OTHER_CLUSTER
DOWN = ConnectionCause.UNREACHABLE


@pytest.mark.parametrize("names", [NAMES[:1], NAMES])
def test_each_loss_of_all_data_gets_one_warning(names: tuple[str, ...], caplog: pytest.LogCaptureFixture) -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = trio_fakes.a_network(nursery, *names)
        own = dict(network.nodes)
        foreign = FakeNode(cluster_id=0xBAD)
        async with trio_fakes.a_client(network) as client:
            for losses in (1, 2):
                network.nodes.update(dict.fromkeys(names, foreign))
                for _ in range(2):  # a restart of the empty nodes is no news
                    for name in names:
                        network.cut(name)
                    await trio.sleep(10)
                    network.down.clear()
                    await trio.sleep(30)
                with pytest.raises(ConnectionFailed, match="cluster ID mismatch"):
                    await client.get("k")
                assert caplog.text.count(ALL_FOREIGN) == losses
                network.nodes.update(own)
                await client.put("k", b"v", timeout=60)
        assert foreign.frames == []

    trio_fakes.run(test)
    assert "it belongs to cluster bad" in caplog.text
    assert "bring that data back or restore a backup. Restart this program only if the other cluster" in caplog.text


@pytest.mark.parametrize("last", ["serves", "is down", "has no cluster yet"])
def test_one_endpoint_that_may_have_the_data_prevents_the_warning(last: str, caplog: pytest.LogCaptureFixture) -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = trio_fakes.a_network(nursery, *NAMES)
        async with trio_fakes.a_client(network):
            network.nodes.update(dict.fromkeys(NAMES[:2], FakeNode(cluster_id=0xBAD)))
            if last == "has no cluster yet":
                network.nodes[NAMES[2]] = FakeNode(cluster_id=0)
            for name in NAMES:
                network.cut(name, is_down=last == "is down" and name == NAMES[2])
            await trio.sleep(60)

    trio_fakes.run(test)
    assert ALL_FOREIGN not in caplog.text


@pytest.mark.parametrize(
    ("causes", "warns"),
    [
        ({"127.0.0.1": FOREIGN, "::1": DOWN}, True),
        ({"10.0.0.1": FOREIGN, "10.0.0.2": FOREIGN}, True),
        ({"10.0.0.1": FOREIGN, "10.0.0.2": DOWN}, False),
    ],
)
def test_each_address_of_a_name_counts_unless_nobody_listens_in_its_family(
    causes: dict[str, ConnectionCause], warns: bool, caplog: pytest.LogCaptureFixture
) -> None:
    rotation = Rotation(parse_endpoints("nodes:1"), Random(0))
    rotation.resolved(rotation.endpoints[0], [(address, 1) for address in causes])
    rotation.reached(rotation.targets[0], 1)
    for target in rotation.targets:
        rotation.failed(target, "why", causes[target.address[0]])
    assert (ALL_FOREIGN in caplog.text) == warns


@pytest.fixture
def wipe(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Wipe:
    """Return a function that puts a node of another cluster behind a listener, and returns the client's warning."""
    shown: list[str] = []

    def has_warned() -> bool:
        shown.append(capsys.readouterr().err)
        return "may be empty" in "".join(shown)

    def replace_node(listener: Listener) -> str:
        monkeypatch.setattr(logging.getLogger("coord"), "propagate", False)  # as if `logging` were not set up
        listener.node = FakeNode(cluster_id=0xBAD)
        listener.hang_up()
        until(has_warned, 30, "the warning", each_s=0.01)
        return "".join(shown)

    return replace_node


def test_a_blocking_program_without_logging_shows_the_warning(wipe: Wipe) -> None:
    with served() as (_, listener), a_client(listener) as client:
        client.get("k")
        assert wipe(listener).startswith(f"coord: {ALL_FOREIGN}")


def test_a_program_on_asyncio_shows_the_warning(wipe: Wipe) -> None:
    async def main(listener: Listener) -> str:
        async with coord.connect(listener.endpoint) as client:
            await client.get("k")
            return await asyncio.to_thread(wipe, listener)

    with served() as (_, listener):
        assert asyncio.run(main(listener)).startswith(f"coord: {ALL_FOREIGN}")


def test_a_command_that_holds_something_shows_the_warning(wipe: Wipe) -> None:
    with (
        served() as (node, listener),
        a_client(listener) as client,
        holding(client, 10, lambda session, _: session.lock("job")),
    ):
        shown = wipe(listener)
        listener.node = node
    assert shown.startswith(f"Warning: {ALL_FOREIGN}")
