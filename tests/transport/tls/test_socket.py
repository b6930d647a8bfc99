"""TLS over a socket that takes and brings bytes in parts."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import trio
import trustme

from coord.transport.http import HttpResponse, Router
from coord.transport.tls.context import ReloadingContext, ServerTls, Tls
from coord.transport.tls.socket import TlsSocket, secure
from tests.transport.helpers import run


@pytest.fixture
def contexts(tmp_path: Path) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Settings for a server, and for a client that trusts it."""
    ca = trustme.CA()
    ca_file, certificate, key = (str(tmp_path / name) for name in ("ca_file", "certificate", "key"))
    made = ca.issue_cert("localhost")
    ca.cert_pem.write_to_path(ca_file)
    made.cert_chain_pems[0].write_to_path(certificate)
    made.private_key_pem.write_to_path(key)
    return ServerTls(cert_file=certificate, key_file=key).context(), Tls(ca_file=ca_file).context()


Scenario = Callable[[TlsSocket, TlsSocket], Awaitable[None]]


def between(contexts: tuple[ssl.SSLContext, ssl.SSLContext], scenario: Scenario) -> None:
    """Run a scenario with the server's and the client's socket."""

    async def test() -> None:
        ends = socket.socketpair()
        for end in ends:
            end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
            end.setblocking(False)
        found: list[TlsSocket] = []

        async def answer() -> None:
            found.append((await secure(ends[0], contexts[0]))[0])

        async with trio.open_nursery() as nursery:
            nursery.start_soon(answer)
            client, _ = await secure(ends[1], contexts[1], "localhost")
        with found[0], client:
            await scenario(found[0], client)

    run(test)


async def send_all(sock: TlsSocket, data: bytes) -> None:
    while data:
        try:
            data = data[sock.send(data) :]
        except BlockingIOError:
            await trio.lowlevel.wait_writable(sock)


async def receive(sock: TlsSocket, size: int) -> bytes:
    received = b""
    while len(received) < size:
        try:
            received += sock.recv(3000)
        except BlockingIOError:
            await trio.lowlevel.wait_readable(sock)
    return received


def test_every_byte_arrives_once_though_the_system_takes_only_parts(
    contexts: tuple[ssl.SSLContext, ssl.SSLContext],
) -> None:
    async def scenario(server: TlsSocket, client: TlsSocket) -> None:
        chunks = [bytes((number % 251,)) * size for number, size in enumerate((1, 2, 70_000, 1, 16_384, 300_000, 1))]
        for sender, receiver in ((client, server), (server, client)):
            async with trio.open_nursery() as nursery:

                async def send_each(sender: TlsSocket = sender) -> None:
                    for chunk in chunks:
                        await send_all(sender, chunk)

                nursery.start_soon(send_each)
                assert await receive(receiver, sum(map(len, chunks))) == b"".join(chunks)

    between(contexts, scenario)


def test_what_the_system_does_not_take_stays_with_the_caller(contexts: tuple[ssl.SSLContext, ssl.SSLContext]) -> None:
    """Otherwise a client that reads nothing would look as if it had read everything."""

    async def scenario(server: TlsSocket, client: TlsSocket) -> None:
        assert server.send(bytes(5_000_000)) < 200_000

    between(contexts, scenario)


def test_close_notify_is_the_end_of_the_stream(contexts: tuple[ssl.SSLContext, ssl.SSLContext]) -> None:
    async def scenario(server: TlsSocket, client: TlsSocket) -> None:
        await send_all(client, b"last")
        client.shutdown(socket.SHUT_WR)
        assert await receive(server, 4) == b"last"
        await trio.lowlevel.wait_readable(server)
        assert server.recv(100) == b""

    between(contexts, scenario)


def test_what_comes_with_the_end_of_the_handshake_is_not_lost(
    contexts: tuple[ssl.SSLContext, ssl.SSLContext],
) -> None:
    """A client may send its last message of the handshake and its first request together."""

    async def test() -> None:
        ours, theirs = socket.socketpair()
        for end in (ours, theirs):
            end.setblocking(False)
        asking = ssl.MemoryBIO()
        back = ssl.MemoryBIO()
        client = contexts[1].wrap_bio(back, asking, server_hostname="localhost")

        async def ask() -> None:
            with pytest.raises(ssl.SSLWantReadError):
                client.do_handshake()
            theirs.send(asking.read())
            while True:
                await trio.lowlevel.wait_readable(theirs)
                back.write(theirs.recv(65536))
                try:
                    client.do_handshake()
                except ssl.SSLWantReadError:
                    continue
                break
            client.write(b"GET / HTTP/1.1")
            theirs.send(asking.read())

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask)
            server, received = await secure(ours, contexts[0])
        assert received == b"GET / HTTP/1.1"
        server.close()
        theirs.close()

    run(test)


class Fault:
    """A certificate with something wrong, and what its owner and the other side say."""

    def __init__(self, owner: str, other: str, **made: Any) -> None:
        self.owner = owner
        self.other = other
        self.made = made


NOW = datetime.now(UTC)
FAULTS = {
    "expired": Fault(
        "has expired: renew it", "has expired: renew it on the other side", not_after=NOW - timedelta(days=1)
    ),
    "not yet valid": Fault(
        "it is not valid yet", "is not valid yet: compare the clocks", not_before=NOW + timedelta(days=1)
    ),
    "foreign": Fault("does not know the CA", "is signed by a CA that is not trusted here"),
}


def handshake_errors(server: ssl.SSLContext, client: ssl.SSLContext, host: str = "localhost") -> list[str]:
    """Return why a handshake failed, in the words of the server and of the client."""
    errors = ["", ""]

    async def test() -> None:
        ends = socket.socketpair()

        async def meet(number: int, context: ssl.SSLContext, called: str | None) -> None:
            ends[number].setblocking(False)
            try:
                sock, _ = await secure(ends[number], context, called)
                with sock:
                    if number:
                        # A client is through before the server has looked at its certificate.
                        await receive(sock, 1)
            except ConnectionError as error:
                errors[number] = str(error)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(meet, 0, server, None)
            nursery.start_soon(meet, 1, client, host)

    run(test)
    return errors


@pytest.mark.parametrize("name", FAULTS)
@pytest.mark.parametrize("is_of_server", [True, False])
def test_both_sides_say_what_is_wrong_with_a_certificate(name: str, is_of_server: bool, tmp_path: Path) -> None:
    fault = FAULTS[name]
    ca = trustme.CA()
    files = {}
    for side, is_wrong in (("server", is_of_server), ("client", not is_of_server)):
        signer = trustme.CA() if is_wrong and name == "foreign" else ca
        made = signer.issue_cert("localhost", **(fault.made if is_wrong else {}))
        files[side] = str(tmp_path / f"{side}.crt"), str(tmp_path / f"{side}.key")
        made.cert_chain_pems[0].write_to_path(files[side][0])
        made.private_key_pem.write_to_path(files[side][1])
    ca_file = str(tmp_path / "ca_file.crt")
    ca.cert_pem.write_to_path(ca_file)
    (cert_file, key_file) = files["server"]
    (own_cert, own_key) = files["client"]
    errors = handshake_errors(
        ServerTls(cert_file=cert_file, key_file=key_file, trusted_ca_file=ca_file).context(),
        Tls(ca_file=ca_file, cert_file=own_cert, key_file=own_key).context(),
    )
    owner, other = errors if is_of_server else reversed(errors)
    assert fault.owner in owner
    assert fault.other in other


def test_a_name_that_the_certificate_lacks_is_reported(contexts: tuple[ssl.SSLContext, ssl.SSLContext]) -> None:
    server, client = handshake_errors(*contexts, host="10.0.0.1")
    assert "is not for the host name that it connected to" in server
    # A program in Go sends the same alert if it has the wrong CA file, which is more common.
    assert server.index("does not trust the CA") < server.index("is not for the host name")
    assert client.startswith("the certificate of the other side is not for 10.0.0.1: ")


def test_only_ciphers_without_known_weaknesses_are_negotiated(contexts: tuple[ssl.SSLContext, ssl.SSLContext]) -> None:
    for cipher in contexts[0].get_ciphers():
        assert cipher["aead"], cipher["name"]
        assert cipher["kea"] in ("kx-any", "kx-ecdhe"), cipher["name"]


def test_invalid_files_are_retried_though_they_stay_the_same(
    contexts: tuple[ssl.SSLContext, ssl.SSLContext], tmp_path: Path
) -> None:
    """A key becomes readable by `chmod`, and a certificate becomes valid when its first second comes."""
    file = tmp_path / "key"
    errors = list[str]()
    now = 0.0
    made: ssl.SSLContext | None = contexts[0]

    def make() -> ssl.SSLContext:
        if made is None:
            raise ValueError("Permission denied")
        return made

    renewed = ReloadingContext(make, [str(file)], errors.append, lambda: now)
    file.write_text("new")
    made = None
    for now in (0.0, 10.0):
        assert renewed.context() is contexts[0], now
    made = contexts[1]
    now = 20.0
    assert renewed.context() is contexts[1]
    assert (errors, renewed.error) == (["Permission denied"], "")


@pytest.mark.parametrize(("offered", "is_http2"), [(["http/1.1", "h2"], True), (["http/1.1"], False)])
def test_http2_is_chosen_whenever_it_is_offered(
    contexts: tuple[ssl.SSLContext, ssl.SSLContext], offered: list[str], is_http2: bool
) -> None:
    async def scenario(server: TlsSocket, client: TlsSocket) -> None:
        assert server.has_chosen_http2 == client.has_chosen_http2 == is_http2

    contexts[1].set_alpn_protocols(offered)
    between(contexts, scenario)


@pytest.mark.parametrize("options", [0, ssl.OP_IGNORE_UNEXPECTED_EOF], ids=["plain", "as in Debian 12"])
@pytest.mark.parametrize("case", ["half a hello", "a hello", "a hello, then it only listens", "no TLS"])
def test_a_client_that_hangs_up_in_its_handshake_is_reported_only_for_a_fault(
    contexts: tuple[ssl.SSLContext, ssl.SSLContext], case: str, options: int
) -> None:
    contexts[0].options |= options
    outgoing = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        contexts[1].wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost").do_handshake()
    hello = outgoing.read()
    refusals: list[object] = []
    router = Router("x", lambda _: HttpResponse(200, b""), (), tls=lambda: contexts[0])
    router.on_refused = lambda *refusal: refusals.append(refusal)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        theirs.sendall({"half a hello": hello[:50], "no TLS": b"\x16\3\1\0\4\xff\0\0\0"}.get(case, hello))
        theirs.shutdown(socket.SHUT_WR if case.endswith("listens") else socket.SHUT_RDWR)
        assert trio.run(router.route, ours) is None
    assert len(refusals) == (case == "no TLS")
