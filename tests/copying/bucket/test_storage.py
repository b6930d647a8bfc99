"""The real library against a server that loses requests, refuses them, or is also used by another host."""

from __future__ import annotations

import os
import ssl
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from bench.launcher import free_port
from coord.command_base.errors import CommandError
from coord.copying.bucket import storage
from coord.copying.bucket.failures import DeniedError
from coord.copying.bucket.storage import Storage
from coord.copying.bucket.url import parse_url
from coord.limits import MIB
from tests.copying.bucket.fake_s3 import Answer, FakeS3, Fault, fake_s3, refusal

URL = parse_url("s3://vault/coord/a")
FOLDER = URL.beside("")
LARGE = bytes(5 * MIB) + b"the end"
"""More than one part."""


@pytest.fixture
def bucket(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeS3]:
    with fake_s3(monkeypatch) as bucket:
        yield bucket


def write(data: bytes, *, is_name_new: bool = False) -> None:
    with Storage.of(URL).writing(URL, len(data), is_name_new=is_name_new) as send:
        send(data[:-3])
        send(data[-3:])


def refuses(status: int, code: str, message: str = "") -> Fault:
    return lambda _: refusal(status, code, message)


def lost(_: Callable[[], Answer]) -> None:
    return None


def stalls(answer: Callable[[], Answer]) -> Answer:
    status, body, headers = answer()
    return status, body[:1], headers | {"Content-Length": str(len(body))}


def done_but_failed(answer: Callable[[], Answer]) -> Answer:
    """The server carries the request out, and a balancer reports a failure, so the library repeats the request."""
    answer()
    return refusal(502, "BadGateway")


@pytest.mark.slow
@pytest.mark.parametrize(
    "faults",
    [dict.fromkeys(("list", "put", "head", "get", "delete"), lost), dict.fromkeys(("begin", "part", "complete"), lost),
     dict.fromkeys(("list", "get", "delete"), stalls)],
    ids=["requests", "parts", "answers"],
)  # fmt: skip
def test_a_request_that_times_out_is_repeated(
    faults: dict[str, Fault], bucket: FakeS3, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage, "SILENCE_S", 0.5)
    bucket.faults = {kind: [fault] for kind, fault in faults.items()}
    data = LARGE if "part" in faults else b"small"
    write(data)
    store = Storage.of(URL)
    assert store.sizes(FOLDER) == {"a": len(data)}
    assert b"".join(store.read(store.version(URL))) == data
    store.remove(URL)
    assert (bucket.objects, any(bucket.faults.values())) == ({}, False)


@pytest.mark.parametrize(("command_timeout_s", "silence_s"), [(5, 30), (120, 120)])
def test_retries_outlast_a_timeout(
    command_timeout_s: int, silence_s: int, bucket: FakeS3, monkeypatch: pytest.MonkeyPatch
) -> None:
    given = {}
    monkeypatch.setattr(storage, "from_url", lambda _, **options: given.update(options))
    Storage.of(URL, command_timeout_s)
    assert given["client_options"]["read_timeout"] == timedelta(seconds=silence_s)
    assert given["retry_config"]["retry_timeout"] == timedelta(seconds=silence_s + 15)


@pytest.mark.parametrize(("cause", "retry_s", "tries"), [("Timeout", 45, 3), ("Timeout", -1, 1), ("Connect", 45, 1)])
def test_coords_own_retries_are_bounded(cause: str, retry_s: float, tries: int, monkeypatch) -> None:
    calls = []

    def fail(*arguments: object) -> None:
        calls.append(arguments)
        raise OSError(f"HTTP error: lost\n\nDebug source:\nHttpError {{\n  kind: {cause},\n}}")

    monkeypatch.setattr("obstore.list_with_delimiter", fail)
    with pytest.raises(CommandError, match="does not answer"):
        Storage(None, retry_s).names(FOLDER)
    assert len(calls) == tries


@pytest.mark.parametrize(("denied", "is_name_new"), [("head", True), ("list", True), ("list", False)])
def test_an_upload_counts_if_only_its_confirmation_was_lost(denied: str, is_name_new: bool, bucket: FakeS3) -> None:
    bucket.faults = {"complete": [done_but_failed], denied: [refuses(403, "AccessDenied")] * 2}
    write(LARGE, is_name_new=is_name_new)
    assert (bucket.seen.count("complete"), bucket.objects[URL.key] == LARGE) == (2, True)


@pytest.mark.parametrize(("size", "part"), [(0, 5 * MIB), (50_000 * MIB, 5 * MIB), (50_000 * MIB + 1, 5 * MIB + 1)])
def test_parts_grow_only_to_fit_into_ten_thousand(size: int, part: int, bucket: FakeS3) -> None:
    sizes: list[int] = []

    def measure(answer: Callable[[], Answer]) -> Answer:
        sizes.extend(len(data) for _, data in sorted(bucket._parts[URL.key].items()))
        return answer()

    bucket.faults = {"complete": [measure]}
    with Storage.of(URL).writing(URL, size) as send:
        send(LARGE)
    assert sizes == [part, len(LARGE) - part]


def test_a_denied_cleanup_does_not_hide_that_an_upload_has_arrived(bucket: FakeS3) -> None:
    bucket.faults = {"complete": [done_but_failed], "abort": [refuses(403, "AccessDenied")]}
    write(LARGE)
    assert "abort" in bucket.seen


def test_a_repeated_write_counts_where_objects_cannot_be_replaced(bucket: FakeS3) -> None:
    bucket.faults = {"put": [done_but_failed, refuses(403, "AccessDenied")]}
    write(b"small")
    assert bucket.objects == {URL.key: b"small"}


@pytest.mark.parametrize("fault", [refuses(409, "OperationAborted"), refuses(400, "InvalidBlockList")])
def test_two_hosts_may_write_the_same_name(fault: Fault, bucket: FakeS3) -> None:
    bucket.objects[URL.key] = b"of the other host"
    bucket.faults = {"put": [fault] * 3}
    write(b"of this host", is_name_new=True)
    bucket.faults["list"] = [refuses(403, "AccessDenied")]
    write(b"of this host", is_name_new=True)
    with pytest.raises(CommandError, match="responded with 40"):
        write(b"of this host")


@pytest.mark.parametrize("before", [{}, {URL.key: LARGE[:-7] + b"old end"}], ids=["nothing", "older"])
def test_an_upload_that_the_server_has_dropped_fails(before: dict[str, bytes], bucket: FakeS3) -> None:
    bucket.objects |= before
    bucket.faults = {"complete": [refuses(404, "NoSuchUpload")]}
    with pytest.raises(CommandError, match="404 NoSuchUpload"):
        write(LARGE, is_name_new=not before)


def test_a_plain_refusal_is_not_excused_by_an_earlier_object(bucket: FakeS3) -> None:
    write(b"same")
    bucket.faults = {"put": [refuses(403, "AccessDenied")]}
    with pytest.raises(DeniedError):
        write(b"same", is_name_new=True)


def not_deleted(code: str) -> Fault:
    body = f"<DeleteResult><Error><Key>{URL.key}</Key><Code>{code}</Code><Message>why</Message></Error></DeleteResult>"
    return lambda _: (200, body.encode(), {})


@pytest.mark.parametrize("fault", [not_deleted("NoSuchKey"), refuses(404, "NoSuchKey"), not_deleted("Busy")])
def test_an_object_that_another_host_has_removed_is_no_failure(fault: Fault, bucket: FakeS3) -> None:
    bucket.faults = {"delete": [fault]}
    Storage.of(URL).remove(URL)
    assert bucket.seen.count("delete") == 1


def test_an_object_that_stays_is_a_failure(bucket: FakeS3) -> None:
    bucket.objects[URL.key] = b"locked"
    bucket.faults = {"delete": [not_deleted("AccessDenied")]}
    with pytest.raises(DeniedError, match=r"cannot remove .*\(403 AccessDenied: why\)$"):
        Storage.of(URL).remove(URL)


def test_a_refusal_without_a_body_gets_its_reason(bucket: FakeS3) -> None:
    bucket.faults = {kind: [refuses(403, "InvalidObjectState", "it is archived")] for kind in ("head", "get")}
    with pytest.raises(DeniedError, match=r"responded with 403 InvalidObjectState: it is archived$"):
        Storage.of(URL).version(URL)


def test_a_refusal_stands_if_asking_for_its_reason_succeeds(bucket: FakeS3) -> None:
    bucket.objects[URL.key] = b"there"
    bucket.faults = {"head": [refuses(403, "")]}
    with pytest.raises(DeniedError, match=r"do not permit this operation \(403\)$"):
        Storage.of(URL).version(URL)


def failure_of_list(monkeypatch: pytest.MonkeyPatch, **variables: str) -> str:
    """Return the error of a list that is not repeated."""
    from_url = storage.from_url
    with monkeypatch.context() as patch:
        patch.setattr(
            storage, "from_url", lambda url, **all_: from_url(url, **all_ | {"retry_config": {"max_retries": 0}})
        )
        for name, value in variables.items():
            patch.setenv(name, value)
        with pytest.raises(CommandError) as failure:
            Storage.of(URL).names(FOLDER)
    return failure.value.text


def test_a_plain_port_and_a_dead_proxy_are_told_apart(bucket: FakeS3, monkeypatch: pytest.MonkeyPatch) -> None:
    secure = os.environ["AWS_ENDPOINT_URL"].replace("http:", "https:")
    dead = f"127.0.0.1:{free_port()}"
    said = failure_of_list(monkeypatch, AWS_ENDPOINT_URL=secure, HTTP_PROXY=f"http://{dead}")
    assert said.endswith(f"{secure} responded, but does not speak TLS (InvalidMessage: InvalidContentType)")
    said = failure_of_list(monkeypatch, AWS_ENDPOINT_URL=secure, https_proxy=f"http://me:hush@{dead}", ALL_PROXY="")
    assert said.endswith(f"{secure} does not answer (Connection refused at {dead}; https_proxy is set)")


@pytest.mark.parametrize(
    ("is_ca", "address", "first", "second"),
    [
        (True, "127.0.0.1", "CaUsedAsEndEntity): it is marked as a CA", "is set: it is marked as a CA"),
        (
            False,
            "127.0.0.2",
            "UnknownIssuer), so set SSL_CERT_FILE to the file of its CA",
            "(InvalidCertificate: NotValidForName",
        ),
    ],
)
def test_a_refused_certificate_has_its_reason(
    is_ca: bool, address: str, first: str, second: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name.from_rfc4514_string("CN=storage")
    now = datetime.now(UTC)
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), 1, now - timedelta(days=1), now + timedelta(days=1))
        .add_extension(x509.BasicConstraints(is_ca, None), critical=True)
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ip_address(address))]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (file := tmp_path / "storage.pem").write_bytes(certificate.public_bytes(pem) + private)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(file)
    with fake_s3(monkeypatch, tls):
        assert first in failure_of_list(monkeypatch)
        said = failure_of_list(monkeypatch, SSL_CERT_FILE=str(file))
    assert ("marked as a CA" in said) == is_ca
    assert (second in said, "although SSL_CERT_FILE is set" in said, "so set SSL_CERT_FILE" in said) == (
        True,
        True,
        False,
    )


def test_the_start_of_an_object_that_is_missing_or_unreadable_is_empty(bucket: FakeS3) -> None:
    storage = Storage.of(URL)
    assert storage.start_of(URL, 4) == b""
    write(b"a backup")
    assert (storage.start_of(URL, 4), storage.start_of(URL, 64)) == (b"a ba", b"a backup")
    bucket.faults = {kind: [refuses(403, "AccessDenied")] for kind in ("head", "get")}
    assert storage.start_of(URL, 4) == b""
