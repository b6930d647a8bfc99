"""Health checks: how they are written, what they report, and how many results change an instance's state."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress

import pytest
import trio
import trio.lowlevel
import trustme
from attrs import evolve

import coord
from coord.client.recipes.registration import checks
from coord.client.recipes.registration.checks import (
    HEAD_BYTES_MAX,
    Health,
    HttpCheck,
    TcpCheck,
    parse_check,
    run_check,
)
from coord.loops.on_trio import TRIO


def test_checks_are_written_as_urls() -> None:
    assert parse_check("tcp://db:5432") == parse_check("tcp://db:5432/") == TcpCheck("db", 5432)
    assert parse_check("tcp://[::1]:80") == TcpCheck("::1", 80)
    assert parse_check("http://web/healthz?full=1") == HttpCheck("web", 80, "/healthz?full=1")
    assert parse_check("http://[::1]:8080") == HttpCheck("::1", 8080, "/")
    assert str(parse_check("http://[::1]:8080")) == "http://[::1]:8080/"
    assert str(parse_check("tcp://db:5432")) == "tcp://db:5432"


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "expected tcp://host:port or http://host:port/path"),
        ("db:5432", "expected tcp://host:port or"),
        ("udp://db:53", "expected tcp://host:port or"),
        ("tcp://:80", "expected tcp://host:port or"),
        ("tcp://db", "expected tcp://host:port"),
        ("tcp://db:80/path", "expected tcp://host:port"),
        ("tcp://db:80000", "out of range"),
        ("tcp://db:x", "invalid literal|could not be cast"),
        ("tcp://[::1:80", "Invalid IPv6"),
        ("http://me@web/", "must not contain a user name or a #fragment"),
        ("http://web/#top", "must not contain a user name or a #fragment"),
        ("http://web/a b", "without spaces"),
        ("http://web/\r\nX: y", "without spaces"),
        ("http://wéb/", "in ASCII"),
    ],
)
def test_an_invalid_check_is_refused(text: str, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        parse_check(text)


def test_an_http_check_sends_a_plain_get() -> None:
    assert HttpCheck("web", 80, "/healthz").request == (
        b"GET /healthz HTTP/1.1\r\nHost: web:80\r\nUser-Agent: coord\r\nAccept: */*\r\nConnection: close\r\n\r\n"
    )


@pytest.mark.parametrize(
    ("location", "target"),
    [
        (b"/b", "/b"),
        (b"c?x=1#top", "/a/c?x=1"),
        (b"../c", "/c"),
        (b"?full=1", "/a/b?full=1"),
        (b"HTTP://WEB", "/"),
        (b"//web:80/b", "/b"),
        ("/%41 ü\r\0".encode(), "/%41%20%C3%BC%0D%00"),
        (b"https://web:80/b", None),
        (b"http://web:81/b", None),
        (b"//other/b", None),
        (b"http://web@other/b", None),
        (b"mailto:web", None),
        (b"http://web:x/b", None),
        (b"http://[web/b", None),
    ],
)
def test_only_a_redirect_within_the_server_is_followed(location: bytes, target: str | None) -> None:
    assert HttpCheck("web", 80, "/a/b").redirected(location) == (target and HttpCheck("web", 80, target))


def test_only_several_failures_in_a_row_change_the_health() -> None:
    health = Health(3, 2)
    assert (health.is_healthy, health.why_not) == (False, "it has not been checked yet")
    verdicts = [("", True), ("x", False), ("x", False), ("", False), ("x", False), ("y", False), ("z", True)]
    for why_not, is_news in verdicts:
        assert health.record(why_not) is is_news
        assert health.why_not == why_not
    assert not health.is_healthy
    assert [health.record(why_not) for why_not in ("", "x", "", "")] == [False, False, False, True]
    assert health.is_healthy
    # The very first result counts at once, whether it is a pass or a failure.
    health = Health(3, 2)
    assert [health.record(why_not) for why_not in ("x", "", "")] == [False, False, True]


Serve = Callable[[trio.SocketStream], Awaitable[None]]


def against(serve: Serve | None, path: str | None, timeout: float = 5.0) -> str:
    """Check a server on loopback that runs `serve` for each connection. With None, the port is closed."""

    async def main() -> str:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        port = listener.socket.getsockname()[1]
        check = TcpCheck("127.0.0.1", port) if path is None else HttpCheck("127.0.0.1", port, path)
        if serve is None:
            await listener.aclose()
        async with trio.open_nursery() as nursery:
            if serve is not None:
                nursery.start_soon(trio.serve_listeners, serve, [listener])
            found = await run_check(check, timeout)
            nursery.cancel_scope.cancel()
        return found.replace(str(port), "PORT")

    return trio.run(main)


def answering(*parts: bytes) -> Serve:
    async def serve(stream: trio.SocketStream) -> None:
        request = await stream.receive_some(4096)
        assert request.startswith(b"GET /healthz HTTP/1.1\r\nHost: 127.0.0.1:")
        for part in parts:
            await stream.send_all(part)
            await trio.sleep(0.01)
        await stream.aclose()

    return serve


async def hang(stream: trio.SocketStream) -> None:
    await trio.sleep_forever()


def test_a_tcp_check_passes_if_a_connection_is_accepted() -> None:
    assert against(hang, None) == ""
    assert against(None, None).startswith("tcp://127.0.0.1:PORT: Connection refused")


def test_an_http_check_reads_the_status() -> None:
    assert against(answering(b"HT", b"TP/1.1 200 ", b"OK\r\n", b"Content-Length: 1000000\r\n"), "/healthz") == ""
    assert against(answering(b"HTTP/1.1 500 No\r\n\r\n"), "/healthz") == "http://127.0.0.1:PORT/healthz: status 500"
    assert "not HTTP" in against(answering(bytes(HEAD_BYTES_MAX + 1)), "/healthz")
    assert "not HTTP" in against(answering(), "/healthz")
    assert against(hang, "/healthz", 0.05) == "http://127.0.0.1:PORT/healthz: no answer within 0.05 s"
    assert "Connection refused" in against(None, "/healthz")


HINTS = b"HTTP/1.1 103 Early Hints\r\nLink: </site.css>\r\nLocation: /no\r\n\r\n"
NOT_HTTP = "the answer is not HTTP"


@pytest.mark.parametrize(
    ("parts", "why"),
    [
        ([b"HTTP/1.0 204"], ""),
        ([b"HTTP/1.1 302 Found\r\nServer: no location"], ""),
        ([b"HTTP/1.1 304 Same\r\nLocation: /other\r\n\r\n"], ""),
        ([b"HTTP/1.1 302 Found\r\n\r\nLocation: /in-the-body\r\n"], ""),
        ([b"HTTP/1.1 302 Found\r\nLocation: https://127.0.0.1/\r\n\r\n"], ""),
        ([HINTS + b"HTTP/1.1 200 OK\r\n"], ""),
        ([b"HTTP/1.1 100 Continue\n\n", HINTS[:-1], b"\nHTTP/1.1 200 OK\r\n"], ""),
        ([HINTS * 500 + b"HTTP/1.1 503 No\r\n"], "status 503"),
        ([HINTS], NOT_HTTP),
        ([b"220 mail.example ESMTP\r\n"], NOT_HTTP),
        ([b"HTTP/1.1 \r\n"], NOT_HTTP),
        ([b"HTTP/1.1 2000\r\n"], NOT_HTTP),
        ([b"HTTP/1.1 OK 200\r\n"], NOT_HTTP),
        ([b"\r\nHTTP/1.1 200 OK"], NOT_HTTP),
    ],
)
def test_the_final_status_decides_a_check(parts: list[bytes], why: str) -> None:
    assert against(answering(*parts), "/healthz") == (why and f"http://127.0.0.1:PORT/healthz: {why}")


def counting_down(status: int, last: int, pause_s: float = 0) -> Serve:
    """Return a server that redirects /3 to /2 and so on, and answers /0 with the status `last`."""

    async def serve(stream: trio.SocketStream) -> None:
        left = int((await stream.receive_some()).split()[1][1:])
        await trio.sleep(pause_s)
        head = b"HTTP/1.1 %d\r\nSet-Cookie: %s\r\nLOCATION:  %d \r\n\r\n"
        with suppress(trio.BrokenResourceError):
            await stream.send_all(HINTS + head % (status if left else last, b"x" * 10_000, left - 1))

    return serve


@pytest.mark.parametrize("status", [301, 302, 303, 307, 308])
def test_the_page_behind_a_redirect_decides(status: int) -> None:
    assert against(counting_down(status, 200), "/1") == ""
    assert against(counting_down(status, 503), "/1") == "http://127.0.0.1:PORT/1: status 503, after a redirect to /0"


def test_five_redirects_are_followed_and_a_sixth_passes() -> None:
    assert "status 503" in against(counting_down(302, 503), "/5")
    assert against(counting_down(302, 503), "/6") == ""


def test_all_redirects_share_one_timeout() -> None:
    assert against(counting_down(302, 200, 0.03), "/5", 0.1) == "http://127.0.0.1:PORT/5: no answer within 0.1 s"


class Ambiguous:
    def __bool__(self) -> bool:
        raise ValueError("use any()")


def test_a_function_is_healthy_unless_it_says_otherwise() -> None:
    async def in_time() -> None:
        await trio.lowlevel.checkpoint()

    def broken() -> bool:
        raise TimeoutError("too late")

    for check, found in (
        (lambda: None, ""),
        (lambda: True, ""),
        (lambda: 3, ""),
        (lambda: 0, "<lambda>: 0"),
        (list, "list: []"),
        (Ambiguous, "Ambiguous: ValueError: use any()"),
        (in_time, ""),
        (lambda: False, "<lambda>: False"),
        (broken, "broken: TimeoutError: too late"),
    ):
        assert trio.run(run_check, check, 5.0) == found
    assert trio.run(run_check, trio.sleep_forever, 0.01) == "sleep_forever: no answer within 0.01 s"


def test_a_socket_that_seems_readable_too_early_is_read_again(monkeypatch: pytest.MonkeyPatch) -> None:
    async def at_once(_: int) -> None:
        await trio.lowlevel.checkpoint()

    monkeypatch.setattr(checks, "current_loop", lambda: evolve(TRIO, wait_readable=at_once))

    async def main() -> None:
        ours, theirs = socket.socketpair()
        with ours, theirs:
            ours.setblocking(False)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(answer_late, theirs)
                assert await checks._receive(ours) == b"HTTP/1.1 200 OK\r\n"

    async def answer_late(theirs: socket.socket) -> None:
        await trio.sleep(0.05)
        theirs.sendall(b"HTTP/1.1 200 OK\r\n")

    trio.run(main)


@pytest.mark.parametrize(
    ("name", "status", "why"),
    [
        ("127.0.0.1", 200, ""),
        ("127.0.0.1", 503, "status 503"),
        ("other.example", 200, "its certificate could not be verified"),
    ],
)
def test_an_https_check_verifies_the_certificate_and_the_status(name, status, why, tmp_path, monkeypatch) -> None:
    authority = trustme.CA()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert(name).configure_cert(context)
    authority.cert_pem.write_to_path(tmp_path / "ca")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca"))

    async def answer(stream) -> None:
        with suppress(trio.BrokenResourceError):
            is_moved = (await stream.receive_some()).startswith(b"GET /health ")
            await stream.send_all(HINTS + b"HTTP/1.1 %d\r\nLocation: /health/\r\n\r\n" % (308 if is_moved else status))

    async def main() -> str:
        listeners = await trio.open_ssl_over_tcp_listeners(0, context, host="127.0.0.1")
        port = listeners[0].transport_listener.socket.getsockname()[1]
        async with trio.open_nursery() as nursery:
            await nursery.start(trio.serve_listeners, answer, listeners)
            found = await run_check(parse_check(f"https://127.0.0.1:{port}/health"), 60)
            nursery.cancel_scope.cancel()
        return found

    found = trio.run(main)
    assert why in found if why else not found


def test_an_https_check_takes_the_same_cas_as_a_client() -> None:
    """Python's default would refuse a CA without `keyUsage`, which is what plain `openssl req -x509` makes."""
    context = parse_check("https://web/").tls
    assert context.verify_flags == coord.Tls().context().verify_flags
    assert not context.verify_flags & ssl.VERIFY_X509_STRICT
    assert (context.verify_mode, context.check_hostname) == (ssl.CERT_REQUIRED, True)
