"""Clients whose DNS server is slow or silent, and names with several addresses."""

from __future__ import annotations

import asyncio
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from random import Random

import pytest
import trio

import coord
from bench.launcher import until
from coord.client.connection.endpoints import Rotation, parse_endpoints
from coord.errors import ConnectionCause, ConnectionFailed
from coord.transport import resolver
from coord.transport.link import LinkFailed
from tests.client.fake_node import FakeNode
from tests.client.threaded_fakes import listening

SOON_S = 15.0
"""Half of the time for which the DNS server is silent, as a busy machine needs some of it."""


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[int]]:
    """Make the DNS server silent until the end of the test. Yields the port of each lookup.

    The thread of an earlier test's lookup may begin only now, so a test counts only its own port.
    """
    real = socket.getaddrinfo
    is_over = threading.Event()
    asked_ports: list[int] = []

    def look_up(host: object, *rest: int, **options: int) -> object:
        if host not in ("silent.example", b"silent.example"):
            return real(host, *rest, **options)  # type: ignore[arg-type]
        if not options.get("flags", 0) & socket.AI_NUMERICHOST and not (len(rest) > 4 and rest[4]):
            asked_ports.append(rest[0])
            is_over.wait(30)
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    yield asked_ports
    is_over.set()


@pytest.mark.parametrize("seed", range(3))
def test_a_silent_dns_server_delays_no_other_endpoint(asked: list[int], seed: int) -> None:
    with listening(FakeNode()) as (listener,):
        endpoints = ["silent.example:1", listener.endpoint]
        with coord.connect_sync(endpoints, random=Random(seed), timeout=20) as client:
            began = time.monotonic()
            client.put("k", b"v")
            assert time.monotonic() - began < SOON_S


def wait_for_failure(endpoints: list[str], reason: str) -> None:
    """Call until the error has this reason. On a busy machine, a call's time can be over before its lookup begins."""

    def has_reason() -> bool:
        with coord.connect_sync(endpoints, timeout=0.3) as client:
            began = time.monotonic()
            with pytest.raises(ConnectionFailed) as failure:
                client.get("k")
            assert time.monotonic() - began < SOON_S
        return reason in str(failure.value)

    until(has_reason, SOON_S, reason)


@pytest.mark.slow
def test_the_timeout_bounds_a_dns_lookup_and_names_it(asked: list[int]) -> None:
    # Calls can join a lookup only once its thread runs. No other test has this port.
    resolver.look_up("silent.example", 2, may_block=False)
    until(lambda: 2 in asked, SOON_S)
    for _ in range(3):
        wait_for_failure(["silent.example:2"], "no answer yet from the name server")
    # Only one thread waits for the DNS server, however many calls are made.
    assert asked.count(2) == 1


def test_an_unknown_or_invalid_host_name_is_reported() -> None:
    wait_for_failure(["a..b:1", f"{'x' * 70}:1"], "invalid host name")


@pytest.mark.slow
def test_a_silent_dns_server_does_not_block_the_trio_client(asked: list[int]) -> None:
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


@pytest.fixture
def ports(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Let the name `all.example` stand for these ports on this machine, as if each were an address."""
    real = socket.getaddrinfo
    found = list[int]()

    def look_up(host: str, port: int, **options: int) -> object:
        if host != "all.example":
            return real(host, port, **options)
        return [row for each in found for row in real("127.0.0.1", each, **options)]

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    return found


def put_blocking(seed: int) -> None:
    with coord.connect_sync("all.example:1", random=Random(seed), timeout=20) as client:
        client.put("k", b"v")
        assert client.endpoints == ["all.example:1"]


async def put_async(seed: int) -> None:
    async with coord.connect("all.example:1", random=Random(seed), timeout=20) as client:
        await client.put("k", b"v")


@pytest.mark.slow
@pytest.mark.parametrize(
    "put",
    [put_blocking, lambda seed: trio.run(put_async, seed), lambda seed: asyncio.run(put_async(seed))],
    ids=["blocking", "trio", "asyncio"],
)
def test_a_member_that_hangs_does_not_hide_the_other_addresses_of_its_name(
    ports: list[int], put: Callable[[int], None]
) -> None:
    # The kernel accepts connections for a process that hangs.
    with socket.create_server(("127.0.0.1", 0)) as hanging, listening(FakeNode()) as (listener,):
        ports += [hanging.getsockname()[1], listener.port]
        for seed in range(2):
            put(seed)


@pytest.mark.slow
def test_a_client_follows_its_name_to_new_addresses(ports: list[int]) -> None:
    node = FakeNode()
    with listening(node) as (new,), ExitStack() as old_life:
        ports.append(old_life.enter_context(listening(node))[0].port)
        with coord.connect_sync("all.example:1", timeout=20) as client:
            client.put("k", b"v")
            ports[:] = [new.port]
            old_life.close()
            assert client.get("k") is not None


def test_addresses_replace_their_name_and_those_that_are_gone_are_forgotten() -> None:
    name, other = parse_endpoints("all.example:1,10.0.0.9:1")
    rotation = Rotation([name, other], Random(0))
    rotation.resolved(name, {("10.0.0.1", 1), ("10.0.0.2", 1)})
    first, second = sorted(rotation.targets_of(name), key=lambda target: target.description)
    assert {rotation.next_endpoint() for _ in range(3)} == {first, second, other}

    rotation.failed(first, "refused")
    assert "all.example:1 at 10.0.0.1: refused" in rotation.explain()
    rotation.failed(second, "refused")
    assert rotation.explain() == "all.example:1: refused; 10.0.0.9:1: not tried yet"

    rotation.resolved(name, {("10.0.0.2", 1)})
    assert rotation.targets == [second, other]
    assert list(rotation.failures) == [second]


def test_two_addresses_of_one_member_are_no_standby_for_each_other() -> None:
    (name,) = parse_endpoints("all.example:1")
    rotation = Rotation([name], Random(0))
    rotation.resolved(name, {("10.0.0.1", 1), ("fd00::1", 1), ("10.0.0.2", 1)})
    for target, member_id in zip(rotation.targets, (7, 7, 8), strict=True):
        rotation.reached(target, member_id)
    assert rotation.same_member(rotation.targets[0], rotation.member_at(rotation.targets[0])) == rotation.targets[:2]


def test_a_wrong_certificate_fails_a_client_at_once_though_another_address_is_down(
    ports: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def open_link(*_: object, address: tuple[str, int], **__: object) -> None:
        await trio.lowlevel.checkpoint()
        raise LinkFailed(
            "refused", ConnectionCause.CERTIFICATE_REFUSED if address[1] == 1 else ConnectionCause.UNREACHABLE
        )

    async def test() -> None:
        async with coord.connect("all.example:1", timeout=20):
            raise AssertionError

    monkeypatch.setattr("coord.client.connection.reconnect.open_link", open_link)
    ports += [1, 2]
    with pytest.raises(ConnectionFailed, match=r"^no endpoint could be reached: all\.example:1: refused"):
        trio.run(test)


def test_an_endpoint_with_an_address_needs_no_name_server(asked: list[int]) -> None:
    with listening(FakeNode()) as (listener,):
        with coord.connect_sync(f"silent.example:{listener.port} at 127.0.0.1", timeout=20) as client:
            client.put("k", b"v")
        assert listener.port not in asked
    with pytest.raises(ValueError, match="not an IP address"):
        parse_endpoints("a:1 at b")
