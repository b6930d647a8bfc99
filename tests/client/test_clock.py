"""The clock of sessions includes the time that a machine sleeps."""

from __future__ import annotations

import time

import pytest
import trio

from coord.client.clock import boot_time

from .trio_fakes import a_client, a_network, run


def test_the_boot_clock_goes_on_while_the_machine_is_suspended(monkeypatch: pytest.MonkeyPatch) -> None:
    """S24: the client reads a clock that runs during suspension, where the system has one."""
    asked: list[int] = []
    monkeypatch.setattr(time, "clock_gettime", lambda which: asked.append(which) or 7.0)
    assert boot_time() == 7.0
    assert asked == [getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)]


def test_the_boot_clock_is_the_default_of_clients() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, "n1:7379")
        async with a_client(network) as client:
            assert client.clock is boot_time
        async with a_client(network, clock=trio.current_time) as client:
            assert client.clock is trio.current_time
            async with client._probe("n1:7379", None) as probe:
                assert probe.clock is trio.current_time

    run(test)
