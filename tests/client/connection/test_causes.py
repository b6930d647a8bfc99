"""Errors have typed causes, and a client waits only for those that can pass."""

from __future__ import annotations

import pickle
import socket
import threading
from contextlib import contextmanager, suppress
from random import Random
from types import SimpleNamespace

import pytest
import trio

import coord
from bench.launcher import until
from coord import errors
from coord.client.connection import reconnect
from coord.client.connection.endpoints import Rotation, parse_endpoint, parse_endpoints
from coord.client.connection.reconnect import dial_websocket
from coord.client.core.retry import is_outage, other_cluster, unreachable
from coord.command_base.errors import describe_error
from coord.errors import ApiError, ConnectionCause, ConnectionFailed, Kind, kind_of
from coord.transport.link import CLOSE_NORMAL, CLOSE_TRY_LATER, LinkClosed, LinkEnd, LinkFailed
from tests.client.fake_node import FakeNode
from tests.client.threaded_fakes import listening


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (errors.answer_too_large(), Kind.ANSWER_TOO_LARGE),
        (errors.compacted(3), Kind.COMPACTED),
        (errors.corrupt("n1 differs"), Kind.CORRUPT),
        (errors.future_revision(), Kind.FUTURE_REVISION),
        (errors.lease_exists(), Kind.LEASE_EXISTS),
        (errors.no_leader("n1 waits for n2"), Kind.NO_LEADER),
        (errors.no_space(), Kind.NO_SPACE),
        (errors.not_current("it is behind"), Kind.NOT_CURRENT),
        (errors.request_too_large(), Kind.REQUEST_TOO_LARGE),
        (errors.server_stopped(), Kind.SERVER_STOPPED),
        (errors.too_many_ops(), Kind.TOO_MANY_OPS),
        (errors.too_many_requests(), Kind.TOO_MANY_REQUESTS),
        (errors.written_meanwhile(7), Kind.WRITTEN_MEANWHILE),
        (errors.FailedPrecondition(f"coord: no import is open: {errors.IMPORT_AGAIN}"), Kind.IMPORT_INTERRUPTED),
    ],
)
def test_an_error_has_its_kind_after_the_wire(error, kind):
    assert ApiError.from_wire(error._to_wire()).kind is kind


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("rpc error: code = PermissionDenied desc = etcdserver: permission denied", Kind.PERMISSION_DENIED),
        ("auth: revision in header is old", Kind.LOGIN_ENDED),
        ("etcdserver: revision of auth store is old", Kind.LOGIN_ENDED),
        ("etcdserver: permission denied: user 'a': this needs the role root", Kind.ROLE_NEEDED),
        ("memberID:1f alarm:NOSPACE ", Kind.ALARM),
        ("the last backup is 3 h old: the disk is full", Kind.BACKUP_FAILED),
        ("etcdserver: permission denied: user 'authentication failed': no leader", Kind.PERMISSION_DENIED),
        ("coord: the key 'etcdserver: no leader' is wrong", Kind.OTHER),
        ("", Kind.OTHER),
    ],
)
def test_a_text_is_classified_by_its_start_and_not_by_what_it_quotes(text, kind):
    assert kind_of(text) is kind


@contextmanager
def answering(answer, *, hangs_up=True):
    """Yield the address of a server that gives each caller `answer`."""

    def serve():
        with suppress(OSError):
            while True:
                with listener.accept()[0] as sock:
                    sock.recv(65536)
                    sock.sendall(answer)
                    if not hangs_up:
                        sock.recv(1)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield f"127.0.0.1:{listener.getsockname()[1]}"
        with suppress(OSError):
            listener.shutdown(socket.SHUT_RDWR)


def http(status, body=""):
    return f"HTTP/1.1 {status} X\r\n\r\n{body}".encode()


def alert(number):
    return b"\x15\x03\x03\x00\x02\x02" + bytes([number])


def cause_at(endpoint):
    with pytest.raises(LinkFailed) as raised:
        trio.run(dial_websocket, parse_endpoint(endpoint), 30)
    return raised.value.cause


@pytest.mark.parametrize(
    ("scheme", "answer", "cause"),
    [
        ("http", b"", ConnectionCause.UNREACHABLE),
        ("http", b"HTTP/1.1 101 Switching", ConnectionCause.UNREACHABLE),
        ("http", http(503, "too many connections: certificate"), ConnectionCause.BUSY),
        ("http", http(502), ConnectionCause.BUSY),
        ("http", http(400, "this port takes only TLS: use https://"), ConnectionCause.TLS_REQUIRED),
        ("http", http(400, "Client sent an HTTP request to an HTTPS server."), ConnectionCause.TLS_REQUIRED),
        ("http", alert(70), ConnectionCause.TLS_REQUIRED),
        ("http", http(403, "this node wants a certificate from each client"), ConnectionCause.CERTIFICATE_REQUIRED),
        ("http", http(403, "this node takes no certificate for a"), ConnectionCause.CERTIFICATE_REFUSED),
        ("http", http(403, "host 'a' is not this server's"), ConnectionCause.FORBIDDEN),
        ("http", http(404), ConnectionCause.OTHER_PROTOCOL),
        ("http", http(101), ConnectionCause.OTHER_PROTOCOL),
        ("https", b"", ConnectionCause.UNREACHABLE),
        ("https", alert(80), ConnectionCause.UNREACHABLE),
        ("https", http(400), ConnectionCause.TLS_UNSUPPORTED),
        ("https", alert(70), ConnectionCause.TLS_UNSUPPORTED),
        ("https", alert(48), ConnectionCause.CERTIFICATE_REFUSED),
        ("https", alert(116), ConnectionCause.CERTIFICATE_REQUIRED),
    ],
)
def test_the_answer_of_a_server_gives_the_cause(scheme, answer, cause):
    with answering(answer) as address:
        assert cause_at(f"{scheme}://{address}") is cause


def test_a_server_that_greets_and_waits_speaks_another_protocol():
    with answering(b"220 mail\r\n", hangs_up=False) as address:
        assert cause_at(address) is ConnectionCause.OTHER_PROTOCOL


def error_of_new_client(monkeypatch, scheme, other):
    """The server hangs up on `scheme`. `other` is the cause of a failure with the other one, or None for a link."""
    real = reconnect.open_link

    async def open_link(host, port, *, tls, **options):
        if (tls is not None) == (scheme == "https"):
            return await real(host, port, tls=tls, **options)
        if other is None:
            return SimpleNamespace(abort=lambda: None)
        raise LinkFailed("other", other)

    monkeypatch.setattr(reconnect, "open_link", open_link)
    with answering(b"") as address, coord.connect_sync(f"{scheme}://{address}", timeout=0.05) as client:
        with pytest.raises(ConnectionFailed):
            client.get("a")
        until(lambda: client._driver.core.rotation.rounds, 30, "a failed try")
        with pytest.raises(ConnectionFailed) as raised:
            client.get("a")
    return raised.value


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize("other", [None, ConnectionCause.OTHER_PROTOCOL, ConnectionCause.CERTIFICATE_REFUSED])
def test_a_server_that_hangs_up_on_a_wrong_scheme_as_etcd_does_is_no_outage(monkeypatch, scheme, other):
    error = error_of_new_client(monkeypatch, scheme, other)
    assert not is_outage(error)
    assert f"but it answers {'without' if scheme == 'https' else 'with'} TLS" in str(error)


@pytest.mark.parametrize(
    ("scheme", "other"),
    [
        ("http", ConnectionCause.UNREACHABLE),
        ("http", ConnectionCause.TLS_UNSUPPORTED),
        ("https", ConnectionCause.TLS_REQUIRED),
    ],
)
def test_a_server_that_hangs_up_on_the_right_scheme_may_return(monkeypatch, scheme, other):
    assert is_outage(error_of_new_client(monkeypatch, scheme, other))


def failed_with(*causes, was_reached=False):
    rotation = Rotation(parse_endpoints([f"n{number}:1" for number in range(len(causes))]), Random(0))
    if was_reached:
        rotation.reached(rotation.endpoints[0], 1)
    for endpoint, cause in zip(rotation.endpoints, causes, strict=True):
        rotation.failed(endpoint, "no certificate, no TLS", cause)
    return unreachable(1, rotation)


PASSING = {ConnectionCause.UNREACHABLE, ConnectionCause.TIMED_OUT, ConnectionCause.BUSY}


@pytest.mark.parametrize("cause", ConnectionCause)
def test_a_new_client_waits_only_if_the_cause_of_some_endpoint_can_pass(cause):
    error = pickle.loads(pickle.dumps(failed_with(cause, cause)))
    assert error.causes == {"n0:1": cause, "n1:1": cause}
    assert is_outage(error) == (cause in PASSING)
    assert ("is a node running at that address?" in describe_error(error)[1]) == (cause in PASSING)
    assert is_outage(failed_with(cause, ConnectionCause.UNREACHABLE))


@pytest.mark.parametrize("cause", ConnectionCause)
def test_a_client_that_has_worked_outlasts_all_but_another_cluster(cause):
    assert is_outage(failed_with(cause, cause, was_reached=True)) == (cause is not ConnectionCause.OTHER_CLUSTER)


def test_a_member_without_a_cluster_may_still_join():
    assert other_cluster(1, 0).cause.may_pass
    assert other_cluster(1, 2).cause is ConnectionCause.OTHER_CLUSTER


def test_a_recipe_that_outlasts_outages_ends_at_a_port_that_wants_tls():
    @coord.elected("job")
    def job(client, leadership):
        raise AssertionError

    with (
        answering(http(400, "this port takes only TLS")) as address,
        coord.connect_sync(address, timeout=60) as client,
        pytest.raises(ConnectionFailed, match=r"^no endpoint could be reached: ") as raised,
    ):
        job(client)
    assert raised.value.causes == {address: ConnectionCause.TLS_REQUIRED}


def test_a_call_that_has_missed_the_first_try_ends_with_the_next():
    with answering(http(400, "this port takes only TLS")) as address, coord.connect_sync(address, timeout=5) as client:
        for _ in range(2):
            with pytest.raises(ConnectionFailed, match=r"^no endpoint could be reached: "):
                client.get("a")


def test_a_new_client_outlasts_a_proxy_that_has_no_route_yet(monkeypatch):
    answers = [LinkFailed("404", ConnectionCause.OTHER_PROTOCOL, status=404) for _ in range(2)]
    real = reconnect.open_link

    async def open_link(*arguments, **options):
        if answers:
            raise answers.pop()
        return await real(*arguments, **options)

    monkeypatch.setattr(reconnect, "open_link", open_link)
    with listening(FakeNode()) as (listener,), coord.connect_sync(listener.endpoint, timeout=60) as client:
        client.put("k", b"v")
    assert not answers


def test_a_port_of_another_protocol_is_tried_for_one_timeout():
    with (
        answering(http(404)) as address,
        coord.connect_sync(address, timeout=0.3) as client,
        pytest.raises(ConnectionFailed, match=r"^no endpoint could be reached within 0\.3 s") as raised,
    ):
        client.get("a")
    assert not is_outage(raised.value)


def test_a_client_that_has_worked_outlasts_a_wrong_certificate(monkeypatch):
    async def refuse(*_, **__):
        raise LinkFailed("expired", ConnectionCause.CERTIFICATE_REFUSED)

    with listening(FakeNode()) as (listener,), coord.connect_sync(listener.endpoint, timeout=60) as client:
        client.put("k", b"v")
        with monkeypatch.context() as rotation:
            rotation.setattr("coord.client.connection.reconnect.open_link", refuse)
            listener.stop()
            listener.start()
            until(lambda: "expired" in client._driver.core.rotation.explain(), 30, "a refused certificate")
            with pytest.raises(ConnectionFailed) as raised:
                client.get("k", timeout=0.05)
        assert raised.value.causes == {listener.endpoint: ConnectionCause.CERTIFICATE_REFUSED}
        assert is_outage(raised.value)
        client.get("k")


@pytest.mark.parametrize(
    ("error", "cause"),
    [
        (other_cluster(1, 2), ConnectionCause.OTHER_CLUSTER),
        (errors.no_leader(), ConnectionCause.BUSY),
        (errors.InvalidArgument("etcdserver: authentication failed"), ConnectionCause.FORBIDDEN),
        (LinkClosed(CLOSE_TRY_LATER, "full", LinkEnd.PEER), ConnectionCause.BUSY),
        (LinkClosed(CLOSE_NORMAL, "", LinkEnd.PEER), ConnectionCause.UNREACHABLE),
    ],
)
def test_a_failed_hello_or_login_has_its_cause(error, cause):
    assert reconnect._cause_of(error) is cause


def test_a_full_or_absent_cluster_is_an_outage_and_a_wrong_request_is_none():
    assert all(map(is_outage, (errors.no_space(), errors.no_leader(), ConnectionFailed("gone"))))
    assert not any(map(is_outage, (errors.answer_too_large(), errors.empty_key())))


def test_an_endpoint_that_is_being_dialed_has_not_failed():
    rotation = Rotation(parse_endpoints("n1:1"), Random(0))
    rotation.dialing(endpoint := rotation.endpoints[0])
    assert (rotation.has_failed(endpoint), rotation.cause_of(endpoint)) == (False, ConnectionCause.TIMED_OUT)
    rotation.failed(endpoint, "refused")
    assert rotation.has_failed(endpoint)
