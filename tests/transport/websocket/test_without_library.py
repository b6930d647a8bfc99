"""What a link does without `websockets` is what that library does."""

from __future__ import annotations

import os
import socket
import sys

import pytest
import trio
from websockets import speedups, utils
from websockets.protocol import Protocol, Side
from websockets.server import ServerProtocol

from coord.transport.websocket import masking
from coord.transport.websocket.dial import _handshake, is_accepted
from coord.transport.websocket.frames import close_frame
from tests.transport.helpers import run

KEY = b"a2V5IG9mIDE2IGJ5dGVzLg=="
ANSWER = (
    "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    f"Sec-WebSocket-Accept: {utils.accept_key(KEY.decode())}\r\nSec-WebSocket-Protocol: coord.v1\r\n\r\n"
)


@pytest.fixture(autouse=True)
def not_loaded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(masking, "apply_mask", masking._apply_mask_at_first)


def is_loaded() -> bool:
    return masking.apply_mask is speedups.apply_mask


@pytest.mark.parametrize("size", [0, 1, 3, 4, 5, 126, 16_384, 16_385])
@pytest.mark.parametrize("is_imported", [False, True])
def test_only_short_messages_are_masked_without_the_library(
    size: int, is_imported: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not is_imported:
        monkeypatch.delitem(sys.modules, "websockets")
    mask = os.urandom(4)
    message = (mask + os.urandom(size))[:size]  # so the result begins with zeros
    assert masking.apply_mask(message, mask) == utils.apply_mask(message, mask)
    assert is_loaded() is (is_imported or size > 16_384)


def test_a_platform_without_a_wheel_masks_in_python(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "websockets.speedups", None)
    assert masking.apply_mask(b"ab", b"aaaa") == b"\0\3"
    assert masking.apply_mask is utils.apply_mask


@pytest.mark.parametrize("reader", Side)
@pytest.mark.parametrize(("reason", "kept"), [("", ""), ("restart", "restart"), ("é" * 100, "é" * 61)])
def test_the_library_reads_a_close_frame(reader: Side, reason: str, kept: str) -> None:
    protocol = Protocol(reader)
    protocol.receive_data(close_frame(1012, reason, is_masked=reader is Side.SERVER))
    assert protocol.close_rcvd is not None
    assert (protocol.close_rcvd.code, protocol.close_rcvd.reason) == (1012, kept)


@pytest.mark.parametrize(
    ("old", "new", "is_good"),
    [
        ("", "", True),
        ("Upgrade: websocket", "upgrade:WebSocket ", True),
        ("Connection: Upgrade", "CONNECTION: keep-alive, upgrade", True),
        ("\r\n\r\n", "\r\nServer: a proxy\r\n\r\n", True),
        ("101", "200", False),
        ("\r\n\r\n", "\r\n", False),
        ("Upgrade: websocket", "Upgrade: h2c", False),
        ("Connection: Upgrade", "Connection: close", False),
        ("Accept: ", "Accept: A", False),
        ("coord.v1", "coord.v2", False),
        ("coord.v1", "coord.v1, other", False),
        ("\r\n\r\n", "\r\nSec-WebSocket-Extensions: permessage-deflate\r\n\r\n", False),
    ],
)
def test_only_a_valid_answer_opens_a_link(old: str, new: str, is_good: bool) -> None:
    assert is_accepted(ANSWER.replace(old, new).encode(), KEY, "coord.v1") is is_good


@pytest.mark.parametrize(("host", "port", "named"), [("n1", 7379, "n1:7379"), ("n1", 80, "n1"), ("::1", 8, "[::1]:8")])
def test_the_server_of_the_library_accepts_the_handshake(host: str, port: int, named: str) -> None:
    ours, theirs = socket.socketpair()

    async def serve() -> None:
        await trio.lowlevel.wait_readable(theirs)
        server = ServerProtocol(subprotocols=["coord.v1"])
        server.receive_data(theirs.recv(4096))
        [request] = server.events_received()
        assert (request.path, request.headers["Host"]) == ("/", named)
        server.send_response(server.accept(request))
        theirs.sendall(b"".join(server.data_to_send()) + b"early")

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve)
            is_open, _, received = await _handshake(ours, host, port, "coord.v1")
        assert (is_open, received) == (True, b"early")

    with ours, theirs:
        ours.setblocking(False)
        run(main)
