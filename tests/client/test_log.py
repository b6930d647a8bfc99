"""What clients write to a program's log: nothing above INFO while all is well."""

from __future__ import annotations

import logging
import re
from random import Random

import pytest
import trio

import coord
from tests.client.recipes.async_rig import ONE, run_scenario
from tests.client.recipes.machine_node import MachineNode
from tests.client.trio_fakes import Client, Network, a_client, a_network, run


def test_a_client_is_quiet_while_all_is_well(caplog: pytest.LogCaptureFixture) -> None:
    async def test(nursery: trio.Nursery) -> None:
        async with a_client(a_network(nursery, ONE)) as client:
            await client.put("k", b"v")

    with caplog.at_level(logging.INFO, "coord.client"):
        run(test)
    assert [record.getMessage() for record in caplog.records] == [f"connected to {ONE}"]


def test_an_outage_and_its_end_are_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        async with a_client(network) as client:
            network.cut(ONE)
            await trio.sleep(10)
            network.down.clear()
            await client.put("k", b"v", timeout=60)

    with caplog.at_level(logging.WARNING, "coord.client"):
        run(test)
    outage, end = [record.getMessage() for record in caplog.records]
    assert outage.startswith("no endpoint can be reached; the client keeps trying: n1:1: ")
    assert end == f"connected to {ONE}"


def test_a_retry_is_logged_with_its_reason(caplog: pytest.LogCaptureFixture) -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        async with a_client(network) as client, trio.open_nursery() as callers:
            network.stop(ONE)
            callers.start_soon(client.get, "k")
            await trio.sleep(0.1)
            network.stopped.clear()
            network.cut(ONE, is_down=False)

    with caplog.at_level(logging.DEBUG, "coord.client"):
        run(test)
    (retry,) = [record.getMessage() for record in caplog.records if record.levelno == logging.DEBUG]
    assert retry.startswith("retrying a request: ")
    assert ONE in retry


def test_a_session_in_danger_and_its_loss_are_logged(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        async with opened[0].session(ttl=9):
            network.cut(ONE)
            await trio.sleep(10)

    with caplog.at_level(logging.WARNING, "coord.client"):
        run_scenario(scenario)
    lines = [record.getMessage() for record in caplog.records]
    assert any(re.search(r"will be lost in .* unless its lease is renewed", line) for line in lines)
    assert sum("is lost: no renewal" in line for line in lines) == 1


def test_a_program_without_logging_prints_nothing(capfd: pytest.CaptureFixture[str]) -> None:
    with coord.connect_sync("127.0.0.1:1", random=Random(1)) as client, pytest.raises(coord.errors.ConnectionFailed):
        client.get("k", timeout=0.2)
    assert capfd.readouterr() == ("", "")
