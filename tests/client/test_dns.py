"""Clients whose DNS server is slow or silent."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Iterator
from random import Random

import pytest
import trio

import coord
from coord.errors import ConnectionFailed

from .fake_node import FakeNode
from .threaded_fakes import listening

SOON_S = 15.0
"""Half of the time for which the DNS server is silent, as a busy machine needs some of it."""


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[object]]:
    """Make the DNS server silent until the end of the test. Yields the names that were looked up."""
    real, is_over = socket.getaddrinfo, threading.Event()
    names: list[object] = []

    def look_up(host: object, *rest: int, **options: int) -> object:
        if host not in ("silent.example", b"silent.example"):
            return real(host, *rest, **options)  # type: ignore[arg-type]
        if not options.get("flags", 0) & socket.AI_NUMERICHOST and not (len(rest) > 4 and rest[4]):
            names.append(host)
            is_over.wait(30)
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    yield names
    is_over.set()


@pytest.mark.parametrize("seed", range(3))
def test_a_silent_dns_server_delays_no_other_endpoint(asked: list[object], seed: int) -> None:
    with listening(FakeNode()) as (listener,):
        endpoints = ["silent.example:1", listener.endpoint]
        with coord.connect_sync(endpoints, random=Random(seed), timeout=20) as client:
            began = time.monotonic()
            client.put("k", b"v")
            assert time.monotonic() - began < SOON_S


@pytest.mark.slow
def test_the_timeout_bounds_a_dns_lookup_and_names_it(asked: list[object]) -> None:
    # Another port, or it could share the lookup that the previous test has left.
    with coord.connect_sync("silent.example:2", timeout=0.3) as client:
        for _ in range(3):
            began = time.monotonic()
            with pytest.raises(ConnectionFailed, match="no answer yet from the name server"):
                client.get("k")
            assert time.monotonic() - began < SOON_S
    # Only one thread waits for the DNS server, however many calls are made.
    assert len(asked) == 1


def test_an_unknown_or_invalid_host_name_is_reported() -> None:
    with (
        coord.connect_sync(["a..b:1", f"{'x' * 70}:1"], timeout=0.5) as client,
        pytest.raises(ConnectionFailed, match="no name of a host"),
    ):
        client.get("k")


@pytest.mark.slow
def test_a_silent_dns_server_does_not_block_the_trio_client(asked: list[object]) -> None:
    async def work(port: int, seed: int) -> None:
        endpoints = ["silent.example:1", f"127.0.0.1:{port}"]
        async with coord.connect(endpoints, random=Random(seed), timeout=20) as client:
            await client.put("k", b"v")

    async def fail() -> None:
        async with coord.connect("silent.example:1", timeout=0.3):
            raise AssertionError

    with listening(FakeNode()) as (listener,):
        for seed in range(3):
            began = time.monotonic()
            trio.run(work, listener.port, seed)
            assert time.monotonic() - began < SOON_S
    began = time.monotonic()
    with pytest.raises(ConnectionFailed):
        trio.run(fail)
    assert time.monotonic() - began < SOON_S
