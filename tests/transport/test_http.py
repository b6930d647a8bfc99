"""`Router`: which connections it admits, how it answers the others, and its time limits."""

from __future__ import annotations

import errno
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio
from hypothesis import example, given, settings
from hypothesis import strategies as st
from trio.testing import MockClock, wait_all_tasks_blocked
from websockets.utils import accept_key

from coord.limits import HANDSHAKE_TIMEOUT_S, HTTP_HEAD_BYTES_MAX
from coord.transport.http import HttpRequest, HttpResponse, Router

from .helpers import BINARY, cancelled_at, frame, receive_all, run, socket_pair
from .http2.helpers import Client

KEY = b"dGhlIHNhbXBsZSBub25jZQ=="
UPGRADE = {
    b"Host": b"localhost:7379",
    b"Upgrade": b"websocket",
    b"Connection": b"Upgrade",
    b"Sec-WebSocket-Key": KEY,
    b"Sec-WebSocket-Version": b"13",
    b"Sec-WebSocket-Protocol": b"coord.v1",
}


def head(line: bytes = b"GET / HTTP/1.1", headers: dict[bytes, bytes] | None = None, **changes: bytes | None) -> bytes:
    """An HTTP head: the headers of a handshake, with `changes` (`None` leaves one out)."""
    fields = dict(UPGRADE if headers is None else headers)
    for name, value in changes.items():
        header = name.replace("_", "-").encode()
        header = next((known for known in fields if known.lower() == header.lower()), header)
        if value is None:
            del fields[header]
        else:
            fields[header] = value
    return b"\r\n".join([line, *(name + b": " + value for name, value in fields.items()), b"", b""])


def answer(request: HttpRequest) -> HttpResponse:
    text = f"{request.method} {request.path} {request.query} {request.headers.get('x-two', '')}"
    return HttpResponse(200, text.encode(), headers=(("X-Coord", "yes"),))


class ClientGroup:
    """One connection to a router: the last reply, whether it was admitted, and the refusals that were reported."""

    def __init__(self) -> None:
        self.reply = b""
        self.admitted = False
        self.refused: list[tuple[int, str]] = []

    @property
    def status(self) -> int:
        return int(self.reply.split(b" ", 2)[1]) if self.reply.startswith(b"HTTP/1.1 ") else 0


@asynccontextmanager
async def tcp_pair() -> AsyncIterator[tuple[socket.socket, socket.socket]]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = socket.create_connection(listener.getsockname())
        server, _ = listener.accept()
    client.setblocking(False)
    server.setblocking(False)
    with client, server:
        yield server, client


async def visit(
    data: bytes, *, hosts: tuple[str, ...] = ("n1.example",), origins: frozenset[str] = frozenset(), **options: Any
) -> ClientGroup:
    seen = ClientGroup()

    def on_refused(peer: str, status: int, reason: str) -> None:
        seen.refused.append((status, reason))

    router = Router("coord.v1", answer, hosts=hosts, origins=origins, on_refused=on_refused, **options)
    router.certified_hosts = lambda: ["*.certified.example"]
    async with tcp_pair() as (server, client), trio.open_nursery() as nursery:

        async def serve() -> None:
            link = await router.route(server)
            if link is not None:
                seen.admitted = True
                link.abort()

        nursery.start_soon(serve)
        client.send(data)
        seen.reply = await receive_all(client)
        client.close()
    return seen


def one(data: bytes, **options: object) -> ClientGroup:
    got: list[ClientGroup] = []

    async def main() -> None:
        got.append(await visit(data, **options))  # type: ignore[arg-type]

    run(main)
    return got[0]


def test_handshake_is_accepted_without_extensions() -> None:
    seen = one(head(Sec_WebSocket_Extensions=b"permessage-deflate; client_max_window_bits"))

    assert seen.admitted
    assert seen.status == 101
    assert b"s3pPLMBiTxaQ9kYGzzhZRbK+xOo=" in seen.reply  # RFC 6455 §1.3
    assert b"Sec-WebSocket-Protocol: coord.v1" in seen.reply
    assert b"extensions" not in seen.reply.lower()


@pytest.mark.parametrize(
    "data",
    [
        head(Sec_WebSocket_Protocol=b"chat, coord.v1"),
        head(Upgrade=b"WebSocket"),
        head(b"GET /?x=1 HTTP/1.1"),
        head(Host=b"N1.Example.:7379"),
        head(Host=b"127.0.0.1"),
        head(Host=b"127.0.0.1:1"),
        head(Host=b"10.96.0.7:2379"),
        head(Host=b"[fd00::7]:2379"),
        head(Host=b"n2.certified.example."),
        head(Content_Length=b"0"),
        head(Connection=b"keep-alive, UPGRADE"),
        head(Expect=b"100-continue"),
        head(b"GET ws://n1.example:7379 HTTP/1.1", Host=b"a.proxy"),
        head(b"GET http://localhost/?x=1 HTTP/1.1"),
        head(headers={name.lower(): value for name, value in UPGRADE.items()}),
        b"\r\n" + head(),
        head().replace(b"\r\n", b"\n"),
    ],
)
def test_valid_handshakes_are_accepted(data: bytes) -> None:
    assert one(data).admitted


@pytest.mark.parametrize(
    ("data", "status", "part"),
    [
        (head(Origin=b"https://evil.example"), 403, b"--cors"),
        (head(Origin=b"null"), 403, b"--cors"),
        (head(Host=b"evil.example"), 403, b"--host-whitelist"),
        (head(Host=b"evil.example:7379"), 403, b"--host-whitelist"),
        (head(Host=b"127.0.0.2.evil.example"), 403, b"--host-whitelist"),
        (head(Host=b"localhost.evil.example"), 403, b"--host-whitelist"),
        (head(Host=b""), 403, b"--host-whitelist"),
        (head(Host=None), 400, b"Host"),
        (head(b"GET /metrics HTTP/1.1", {b"Host": b"evil.example"}), 403, b"--host-whitelist"),
        (head(b"GET / HTTP/1.1", {b"Host": b"localhost", b"Origin": b"http://a"}), 403, b"--cors"),
        (head(Sec_WebSocket_Protocol=None), 400, b"must request the WebSocket subprotocol coord.v1"),
        (head(Sec_WebSocket_Protocol=b"coord.v9"), 400, b"must request the WebSocket subprotocol coord.v1"),
        (head(Sec_WebSocket_Version=b"8"), 426, b"Sec-WebSocket-Version: 13"),
        (head(Sec_WebSocket_Version=None), 426, b"version 13"),
        (head(Sec_WebSocket_Key=None), 400, b"invalid WebSocket handshake"),
        (head(Sec_WebSocket_Protocol=b"coord.v1, \xe9"), 400, b"invalid WebSocket handshake"),
        (head(Sec_WebSocket_Extensions=b"\xe9"), 400, b"invalid WebSocket handshake"),
        (head(Sec_WebSocket_Key=b"\xe9"), 400, b"invalid WebSocket handshake"),
        (head(b"POST / HTTP/1.1"), 400, b"a GET request without a body"),
        (head(Content_Length=b"5"), 400, b"a GET request without a body"),
        (head(Transfer_Encoding=b"chunked"), 400, b"a GET request without a body"),
        (head(b"GET /chat HTTP/1.1"), 404, b"path /"),
        (head(b"GET / HTTP/9.9"), 505, b"unsupported HTTP version: use HTTP/1.1"),
        (head(b"GET http://evil.example/ HTTP/1.1"), 403, b"--host-whitelist"),
        (head(b"GET http:///livez HTTP/1.1"), 400, b"must contain a host"),
        (
            head(b"GET http://me@localhost/livez HTTP/1.1"),
            400,
            b"must contain a host, and must not contain a user name",
        ),
        (b"GET /\r\n\r\n", 400, b"not an HTTP request"),
        (b"NONSENSE\r\n\r\n", 400, b"not an HTTP request"),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", 400, b"not an HTTP request"),
        (b"\0\0\0\0", 400, b"not an HTTP request"),
        (b"\r\n\r\n", 400, b"not an HTTP request"),
        (b"GET / HTTP/1.1\r\nHost: localhost\r\nBad Header\r\n\r\n", 400, b"not an HTTP request"),
        (b"GET / HTTP/1.1\r\nX: " + b"x" * HTTP_HEAD_BYTES_MAX, 431, b"8192"),
        (b"A" * (HTTP_HEAD_BYTES_MAX + 1), 431, b"8192"),
    ],
)
def test_refusals_say_what_to_do(data: bytes, status: int, part: bytes) -> None:
    seen = one(data)

    assert not seen.admitted
    assert seen.status == status
    assert part in seen.reply
    assert [refused for refused, _ in seen.refused] == [status]


def test_message_that_comes_with_the_handshake_is_not_lost() -> None:
    async def main() -> None:
        router = Router("coord.v1", answer, hosts=())
        async with tcp_pair() as (server, client):
            client.send(head() + frame(BINARY, b"early"))
            link = await router.route(server)
            assert link is not None
            assert await link.recv() == b"early"
            link.abort()

    run(main)


def test_allowed_origins_and_any_host() -> None:
    allowed = frozenset(("https://ui.example",))
    assert one(head(Origin=b"https://ui.example"), origins=allowed).admitted
    assert not one(head(Origin=b"http://ui.example"), origins=allowed).admitted
    assert one(head(Origin=b"http://any.example"), origins=frozenset("*")).admitted
    assert one(head(Host=b"whatever.example"), hosts=("*",)).admitted


def over_http2(
    *requests: dict[str, str], messages: tuple[bytes, ...] = (), **options: object
) -> tuple[Client, list[tuple[int, str]]]:
    """Send requests together to a router that makes no link for them. Return their client, and the refusals."""
    client = Client(connects=False)
    for headers in requests:
        client.call(*messages, **{":authority": "localhost"} | headers)
    seen = one(client.machine.data_to_send(), **options)
    for event in client.machine.receive_data(seen.reply):
        client.on_event(event)
    assert not seen.admitted
    assert client.goaway == (0, "")
    return client, seen.refused


def page(target: str) -> dict[str, str]:
    return {":method": "GET", ":path": target, "content-type": ""}


def test_grpc_at_a_port_without_it_is_sent_elsewhere() -> None:
    client, refused = over_http2({}, messages=(b"a request",))
    assert client.answers[1].status == ("14", "gRPC is not served at this port")
    assert refused[0][0] == 505


def test_http2_without_a_link_gets_one_page() -> None:
    client, _ = over_http2(page("/metrics?a=b"), page("/metrics"))
    assert (client.answers[1].data, client.answers[1].is_ended) == (b"GET /metrics a=b ", True)
    assert client.answers[3].reset_code == 7, "so that the client repeats it"


def test_the_host_is_checked_over_http2_too() -> None:
    client, _ = over_http2(page("/metrics") | {":authority": "evil.example"})
    assert client.answers[1].headers[":status"] == "403"


def test_without_a_certificate_http2_gets_only_health_checks() -> None:
    options = {"requires_certificate": True, "http2": lambda *_: pytest.fail("a stranger has got a link")}
    for target, status in (("/readyz", "200"), ("/metrics", "403"), ("/v3/kv/range", "403")):
        assert over_http2(page(target), **options)[0].answers[1].headers[":status"] == status
    code, text = over_http2({}, **options)[0].answers[1].status
    assert (code, "wants a certificate" in text) == ("14", True)


def test_plain_request_is_answered_and_closed() -> None:
    request = b"GET /metrics?a=b HTTP/1.1\r\nHost: localhost\r\nX-Two: 1\r\nX-Two: 2\r\n\r\n"
    seen = one(request)
    assert seen.status == 200
    assert b"X-Coord: yes\r\n" in seen.reply
    assert b"Connection: close\r\n" in seen.reply
    assert seen.reply.endswith(b"\r\n\r\nGET /metrics a=b 1, 2")
    assert seen.refused == []


def test_head_has_no_body_and_http_1_0_needs_no_host() -> None:
    assert one(b"HEAD / HTTP/1.1\r\nHost: localhost\r\n\r\n").reply.endswith(b"Content-Length: 8\r\n" + TAIL)
    assert one(b"GET /livez HTTP/1.0\r\n\r\n").status == 200
    refused = one(b"HEAD / HTTP/1.1\r\nHost: evil.example\r\n\r\n")
    assert refused.status == 403
    assert refused.reply.endswith(b"\r\n\r\n")


@pytest.mark.parametrize(
    ("target", "path"),
    [
        (b"/readyz/linearizable%5Fread", b"/readyz/linearizable_read"),
        (b"/%6C%69vez?a=%62", b"/livez a=%62"),
        (b"/a%2Fb%zz%", b"/a%2Fb%zz%"),
        (b"/%00%e9%0d%0aX:1", b"/%00%e9%0d%0aX:1"),
        (b"http://localhost:7379/livez?a=b", b"/livez a=b"),
        (b"HTTP://n1.example/livez", b"/livez"),
        (b"https://[::ffff:127.0.0.1]:1?a=b", b"/ a=b"),
        (b"/http://evil.example/", b"/http://evil.example/"),
        (b"/livez?next=http://evil.example/", b"/livez next=http://evil.example/"),
    ],
)
def test_all_forms_of_request_target_are_understood(target: bytes, path: bytes) -> None:
    seen = one(b"GET " + target + b" HTTP/1.1\r\nhost: localhost\r\n\r\n")
    assert seen.reply.partition(b"\r\n\r\n")[2].rstrip() == b"GET " + path


@pytest.mark.parametrize(
    "data",
    [
        head(Connection=b"close"),  # a proxy passed on only one of the two headers
        head(Connection=None),
        head(b"GET / HTTP/1.0"),
        head(Upgrade=b"h2c"),
    ],
)
def test_a_request_without_a_websocket_upgrade_is_a_plain_request(data: bytes) -> None:
    seen = one(data)
    assert not seen.admitted
    assert seen.reply.endswith(b"\r\n\r\nGET /  ")


@pytest.mark.parametrize(
    "data",
    [
        b"GET / HTTP/1.1\r\nHost: localhost\r\nConnection: keep-alive\r\n\r\n" * 2,
        b"GET / HTTP/1.0\r\nConnection: Keep-Alive\r\n\r\n",
        b"POST / HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: 9999\r\n\r\n",
        b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99999\r\n\r\n" + b"x" * 99_999,
    ],
    ids=["kept", "1.0 kept", "expects", "has a body"],
)
def test_each_connection_gets_one_response_with_connection_close(data: bytes) -> None:
    seen = one(data)
    assert seen.reply.count(b"HTTP/1.1 200 OK\r\n") == 1
    assert b"\r\nConnection: close\r\n" in seen.reply


def test_an_upgrade_that_is_required_is_named() -> None:
    reply = one(head(Sec_WebSocket_Version=b"8")).reply
    assert b"\r\nUpgrade: websocket\r\n" in reply
    assert b"\r\nConnection: close, upgrade\r\n" in reply


TAIL = b"Connection: close\r\nX-Content-Type-Options: nosniff\r\nX-Coord: yes\r\n\r\n"


def test_a_client_that_disconnects_without_a_request_is_not_reported() -> None:
    async def main() -> None:
        refused: list[object] = []
        router = Router("coord.v1", answer, hosts=(), on_refused=lambda *what: refused.append(what))
        async with tcp_pair() as (server, client):
            client.close()
            assert await router.route(server) is None
            assert server.fileno() == -1
        assert refused == []

    run(main)


@pytest.mark.parametrize("data", [b"", b"GET / HT", head()[:-2]], ids=["nothing", "a line", "no end"])
def test_a_slow_handshake_times_out(data: bytes) -> None:
    clock = MockClock()

    async def main() -> None:
        refused: list[int] = []
        router = Router("coord.v1", answer, hosts=(), on_refused=lambda peer, status, _: refused.append(status))
        server, client = socket_pair()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(router.route, server)
            client.send(data)
            for _ in range(int(HANDSHAKE_TIMEOUT_S * 2) - 1):
                await wait_all_tasks_blocked()
                clock.jump(0.5)
                client.send(b"")
            await wait_all_tasks_blocked()
            assert server.fileno() != -1
            clock.jump(0.6)
            await wait_all_tasks_blocked()
            assert server.fileno() == -1
        assert refused == [408]
        client.close()

    run(main, clock)


def test_a_key_of_another_length_is_taken_as_in_the_first_release() -> None:
    seen = one(head(Sec_WebSocket_Key=b"short"))
    assert (seen.admitted, seen.status) == (True, 101)


@pytest.mark.parametrize("more", [b"", b"Sec-WebSocket-Key: other\r\n", b" other\r\n"])
def test_handshakes_that_differ_only_in_their_keys_get_their_own_answers(more: bytes) -> None:
    for key in (KEY, b"A" * 22 + b"=="):
        seen = one(head().replace(KEY + b"\r\n", key + b"\r\n" + more))
        whole = key.decode() + {b"": "", b" ": " other", b"S": ", other"}[more[:1]]
        assert accept_key(whole).encode() in seen.reply
    assert one(head(Host=b"foreign")).status == 403


def test_routing_cancelled_at_any_step_leaks_nothing() -> None:
    async def main() -> None:
        router = Router("coord.v1", answer, hosts=())
        outcomes = []
        for step in range(1, 25):
            async with tcp_pair() as (server, client):

                async def send(client: socket.socket = client) -> None:
                    for line in head().splitlines(keepends=True):
                        await wait_all_tasks_blocked()
                        client.send(line)

                async def admit(server: socket.socket = server) -> None:
                    # The head comes line by line, or there would be hardly a step to cancel.
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(send)
                        link = await router.route(server)
                        assert link is not None
                        link.abort()

                outcomes.append(await cancelled_at(step, admit))
                assert server.fileno() == -1
        assert outcomes[0]
        assert not outcomes[-1]

    run(main)


@pytest.mark.slow
@settings(max_examples=80, deadline=None)
@given(st.binary(min_size=1, max_size=60) | st.text(max_size=30).map(str.encode), st.booleans())
@example(b"PRI * HTTP/2.0", False)
@example(b"PRI * HTTP/2.0\r\n", False)
def test_any_bytes_end_the_handshake(data: bytes, behind_a_start: bool) -> None:
    sent = (b"GET / HTTP/1.1\r\n" if behind_a_start else b"") + data + b"\r\n\r\n"
    is_http2 = sent.startswith(b"PRI * HTTP/2.0\r\n\r\n")

    async def main() -> None:
        seen = await visit(sent)
        assert not seen.admitted
        if is_http2:
            assert seen.reply[3:4] == b"\x04"  # a server's first frame is SETTINGS
        else:
            assert seen.status >= 200

    run(main)


def test_a_client_that_hangs_up_after_its_refusal_is_refused_once() -> None:
    """A second line in the log would hide the reason."""

    class HungUp(socket.socket):
        def shutdown(self, how: int) -> None:
            raise OSError(errno.ENOTCONN, "Transport endpoint is not connected")

    reasons: list[str] = []
    router = Router("x", lambda _: HttpResponse(200, b""), (), on_refused=lambda peer, status, why: reasons.append(why))
    router.allows_plain = False
    ours, theirs = socket.socketpair()
    with theirs, HungUp(fileno=ours.detach()) as sock:
        sock.setblocking(False)
        theirs.sendall(b"GET / HTTP/1.1\r\n\r\n")
        trio.run(router.route, sock)
    assert reasons == ["this port takes only TLS: use https://"]


def test_a_page_is_sent_for_as_long_as_it_is_read() -> None:
    clock = MockClock()
    page = bytes(2_000_000)

    async def main() -> None:
        server, client = socket_pair()
        with client:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(Router("coord.v1", lambda _: HttpResponse(200, page), hosts=()).route, server)
                client.send(head(headers={b"Host": b"localhost"}))
                reply = b""
                await wait_all_tasks_blocked()
                while more := client.recv(100_000):
                    reply += more
                    clock.jump(1)
                    await wait_all_tasks_blocked()
                client.close()
        assert reply.endswith(page)

    run(main, clock)
