"""The link that a test can cut: first between plain sockets, then as a fixture before a real node."""

from __future__ import annotations

import socket
import struct
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress

import pytest

from coord.testing import Link

PATIENCE_S = 30.0
QUIET_S = 0.05
"""How long a test listens for what must not come. On a busy machine it misses a fault, but never fails wrongly."""


class Wires:
    """A link before a listener that stands for the node."""

    def __init__(self, ends: ExitStack) -> None:
        self.keep = ends.enter_context
        self.listener = self.keep(socket.create_server(("127.0.0.1", 0)))
        self.link = self.keep(closing(Link(f"127.0.0.1:{self.listener.getsockname()[1]}")))

    def dial(self) -> socket.socket:
        host, _, port = self.link.endpoint.partition(":")
        return self.keep(socket.create_connection((host, int(port)), PATIENCE_S))

    def accept(self) -> socket.socket:
        self.listener.settimeout(PATIENCE_S)
        node = self.keep(self.listener.accept()[0])
        node.settimeout(PATIENCE_S)
        return node


@pytest.fixture
def wires() -> Iterator[Wires]:
    with ExitStack() as ends:
        yield Wires(ends)


def relays() -> list[threading.Thread]:
    return [thread for thread in threading.enumerate() if thread.name == "coord_link"]


def assert_quiet(end: socket.socket, listen: Callable[[], object] | None = None) -> None:
    end.settimeout(QUIET_S)
    with pytest.raises(TimeoutError):
        end.recv(1) if listen is None else listen()
    end.settimeout(PATIENCE_S)


def rest_of(end: socket.socket) -> bytes:
    """Return what arrives until the connection ends, in whichever way."""
    chunks = []
    with suppress(ConnectionResetError):
        while chunk := end.recv(2**20):
            chunks.append(chunk)
    return b"".join(chunks)


def test_a_cut_holds_both_directions_until_it_heals(wires: Wires) -> None:
    client, node = wires.dial(), wires.accept()
    for _ in range(2):
        wires.link.cut()
        client.sendall(b"?")
        node.sendall(b"!")
        assert_quiet(client)
        assert_quiet(node)
        wires.link.heal()
        assert (node.recv(9), client.recv(9)) == (b"?", b"!")


def test_a_cut_holds_new_connections_without_a_thread_for_each(wires: Wires) -> None:
    wires.link.cut()
    for number in range(20):
        wires.dial().sendall(bytes([number]))
    assert_quiet(wires.listener, wires.listener.accept)
    assert len(relays()) <= 2
    wires.link.heal()
    assert sorted(wires.accept().recv(9)[0] for _ in range(20)) == list(range(20))


@pytest.mark.parametrize("is_reset", [False, True])
def test_a_cut_hides_the_end_of_a_connection(wires: Wires, is_reset: bool) -> None:
    client, node = wires.dial(), wires.accept()
    wires.link.cut()
    if is_reset:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.close()
    assert_quiet(node)
    wires.link.heal()
    assert rest_of(node) == b""


def test_a_client_that_has_sent_all_still_gets_its_answer(wires: Wires) -> None:
    client, node = wires.dial(), wires.accept()
    client.shutdown(socket.SHUT_WR)
    assert rest_of(node) == b""
    node.sendall(b"!")
    node.close()
    assert rest_of(client) == b"!"


def test_a_cut_link_makes_a_sender_wait_and_loses_nothing(wires: Wires) -> None:
    client, node = wires.dial(), wires.accept()
    wires.link.cut()
    client.settimeout(QUIET_S)
    sent = 0
    with suppress(TimeoutError):
        while True:
            sent += client.send(bytes(2**16))
            assert sent < 2**27, "more than the kernel's buffers can hold"
    client.close()
    wires.link.heal()
    assert len(rest_of(node)) == sent


def test_the_default_timeout_of_sockets_ends_no_connection(wires: Wires) -> None:
    socket.setdefaulttimeout(0.001)
    try:
        client, node = wires.dial(), wires.accept()
    finally:
        socket.setdefaulttimeout(None)
    assert_quiet(client)
    assert_quiet(node)


def test_a_link_that_is_left_open_does_not_keep_python_from_exiting(wires: Wires) -> None:
    assert [thread.daemon for thread in relays()] == [True]


def test_a_client_is_turned_away_if_the_node_is_gone(wires: Wires) -> None:
    wires.listener.close()
    assert rest_of(wires.dial()) == b""


@pytest.mark.parametrize("is_cut", [False, True])
def test_closing_drops_what_was_held_and_leaves_nothing(wires: Wires, is_cut: bool) -> None:
    client, node = wires.dial(), wires.accept()
    sockets = set(wires.link._sockets)
    if is_cut:
        wires.link.cut()
        client.sendall(b"late")
        wires.dial().sendall(b"late")
    wires.link.close()
    assert relays() == []
    assert [one.fileno() for one in sockets] == [-1] * 3
    assert not wires.link._sockets
    assert (rest_of(node), rest_of(client)) == (b"", b"")
    assert_quiet(wires.listener, wires.listener.accept)


@pytest.mark.slow
def test_the_fixture_cuts_only_its_clients_and_ends_with_the_test(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makepyfile("""
        import asyncio, threading
        import coord, pytest

        def test_on_asyncio(coord_link):
            async def main():
                async with coord.connect(coord_link.endpoint) as client, coord.connect() as other:
                    await client.member_list()
                    coord_link.cut()
                    with pytest.raises(coord.CoordError):
                        await client.put("k", b"v", timeout=0.2)
                    assert client.endpoints == [coord_link.endpoint]
                    assert await other.get("k") is None
                    coord_link.heal()
            asyncio.run(main())

        def test_by_the_variable(coord_link, monkeypatch):
            monkeypatch.setenv("COORD_ENDPOINTS", coord_link.endpoint)
            with coord.connect_sync() as client:
                client.put("k", b"v")
                coord_link.cut()
                with pytest.raises(coord.CoordError):
                    client.put("late", b"v", timeout=0.2)

        def test_afterwards(coord_endpoints):
            assert "coord_link" not in [thread.name for thread in threading.enumerate()]
            with coord.connect_sync() as client:
                assert client.get("late") is None
    """)
    pytester.runpytest_subprocess("-p", "coord.testing.pytest_plugin", "-W", "error").assert_outcomes(passed=3)
