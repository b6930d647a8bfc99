"""Real nodes with certificates: clients and members speak TLS, and a running cluster moves to it and back."""

from __future__ import annotations

import base64
import json
import signal
import socket
import ssl
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import grpc
import pytest
import trio
import trustme
from attrs import evolve
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID

import coord
from bench.launcher import until
from coord.errors import ConnectionFailed, CoordError
from coord.hosts.certs.issue import make_ca
from coord.protocol.ops import PEER_SUBPROTOCOL
from coord.protocol.peer.hello import Hello, Purpose, Refusal, Welcome, decode_answer, encode_hello
from coord.protocol.peer.release import OWN
from coord.server.tls.monitor import REVOKED
from coord.transport.link import LinkFailed
from coord.transport.tls.certificate import read_certificate
from tests.integration.certificates import Files
from tests.integration.cluster import NodeProcess
from tests.integration.conftest import MakeCluster
from tests.integration.processes import ProcessCluster
from tests.integration.releases import TODAY, Release
from tests.transport.helpers import open_link

pytestmark = pytest.mark.slow


@pytest.fixture
def files(tmp_path: Path) -> Files:
    directory = tmp_path / "certificates"
    directory.mkdir()
    return Files(directory)


@contextmanager
def writing(endpoints: str, tls: coord.Tls | None) -> Iterator[list[int]]:
    """Write all the time, and yield the revisions. An error fails the test at the end of the block."""
    revisions: list[int] = []
    errors: list[CoordError] = []
    is_over = threading.Event()

    def write() -> None:
        with coord.connect_sync(endpoints, timeout=30, tls=tls) as client:
            while not is_over.wait(0.01):
                try:
                    revisions.append(client.put("written", b"%d" % len(revisions)))
                except CoordError as error:
                    errors.append(error)

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield revisions
    finally:
        is_over.set()
        thread.join()
    assert errors == []
    assert revisions == sorted(set(revisions)) != []


def restart_in_turn(cluster: ProcessCluster, files: Files, *flags: str) -> None:
    """Restart each node with TLS and these flags, after the one before is ready."""
    for node in cluster.nodes.values():
        assert node.terminate() == 0
        is_required = "--peer-tls=require" in flags
        node.ca_file = str(files.ca) if is_required else ""
        scheme = "https" if is_required else "http"
        node.start(*files.flags(node.name), f"--listen-client-urls={scheme}://{node.endpoint}", *flags)


@pytest.mark.nightly
def test_a_running_cluster_moves_to_tls_and_back_while_clients_write(cluster: ProcessCluster, files: Files) -> None:
    with writing(cluster.endpoints, None):
        restart_in_turn(cluster, files, "--peer-tls=accept")
        with writing(cluster.endpoints, files.tls):
            # Members still call without TLS, and so does the first writer.
            plain = [coord.connect_sync(node.endpoint, tls=files.tls).status() for node in cluster.nodes.values()]
            assert sum(status.plain_links for status in plain) > 2
            cluster["n1"].wait_for_event("tls.setting.weak")
            restart_in_turn(cluster, files, "--peer-tls=prefer")
    with writing(cluster.endpoints, files.tls):
        restart_in_turn(cluster, files, "--peer-tls=require")
        for node in cluster.nodes.values():
            with pytest.raises(ConnectionFailed, match="takes only TLS: use https://"):
                coord.connect_sync(node.endpoint, timeout=1).get("written")
            with socket.create_connection(("127.0.0.1", node.peer_port), 5) as stranger:
                stranger.sendall(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
                assert b"takes only TLS" in stranger.recv(10_000)
        restart_in_turn(cluster, files, "--peer-tls=prefer")
    with writing(cluster.endpoints, None):
        restart_in_turn(cluster, files, "--peer-tls=accept")
        for node in cluster.nodes.values():
            assert node.terminate() == 0
            node.start()
    cluster.check_agreement()


@pytest.mark.nightly
def test_members_that_prefer_tls_probe_a_member_of_the_last_release_without_it(
    make_cluster: MakeCluster, files: Files, last: Release
) -> None:
    """A member probes the others after each start."""
    cluster = make_cluster()
    for node in cluster.nodes.values():
        last.put_on(node)
    cluster.start()
    with writing(cluster.endpoints, None):
        for name in ("n2", "n3"):
            node = cluster[name]
            assert node.terminate() == 0
            TODAY.put_on(node)
            node.start(*files.flags(name), f"--listen-client-urls=http://{node.endpoint}", "--peer-tls=prefer")
        assert cluster["n1"].terminate() == 0
        cluster["n1"].start()
    cluster.check_agreement()


def test_a_new_cluster_speaks_only_tls(make_cluster: MakeCluster, tmp_path: Path) -> None:
    """One command makes all certificates, and each node has the same lines as in docs/tls.md."""
    cluster = make_cluster()
    made = tmp_path / "made"
    hosts = ",".join(f"{name}=127.0.0.1" for name in cluster.nodes)
    subprocess.run([sys.executable, "-m", "coord", "cert", "cluster", hosts, f"--dir={made}"], check=True, timeout=60)
    tls = coord.Tls(ca_file=str(made / "ca.crt"))
    for name, node in cluster.nodes.items():
        node.ca_file = tls.ca_file
        node.spawn(
            f"--listen-client-urls=https://{node.endpoint}", f"--cert-file={made / name}.crt",
            f"--key-file={made / name}.key", f"--peer-cert-file={made / name}.crt",
            f"--peer-key-file={made / name}.key", f"--peer-trusted-ca-file={made / 'ca.crt'}",
        )  # fmt: skip
    for node in cluster.nodes.values():
        node.wait_ready()
    with coord.connect_sync(cluster.endpoints, tls=tls, timeout=30) as client:
        revision = client.put("k", bytes(1_000_000))
        for node in cluster.nodes.values():
            with coord.connect_sync(node.endpoint, tls=tls, timeout=30) as other:
                assert other.range_response("k").header.revision >= revision
                assert other.status().plain_links == 0
    coord_get = [sys.executable, "-m", "coord", "get", "k", "--keys-only", f"--endpoints={cluster.endpoints}"]
    done = subprocess.run(
        [*coord_get, f"--cacert={tls.ca_file}"], capture_output=True, text=True, timeout=60, check=True
    )
    assert done.stdout.strip() == "k"
    refused = subprocess.run(coord_get, capture_output=True, text=True, timeout=60, check=False)
    assert "takes only TLS: use https://" in refused.stderr
    assert "is a node running at that address" not in refused.stderr


def test_clients_of_etcd_speak_tls_too(node: NodeProcess, files: Files) -> None:
    secured(node, files)
    coord.connect_sync(node.endpoint, tls=files.tls).put("k", b"found")
    with grpc.secure_channel(node.endpoint, grpc.ssl_channel_credentials(files.ca.read_bytes())) as channel:
        assert b"found" in channel.unary_unary("/etcdserverpb.KV/Range")(b"\x0a\x01k", timeout=30)
    body = {"key": base64.b64encode(b"k").decode()}
    address = f"https://{node.endpoint}/v3/kv/range"
    trust = ssl.create_default_context(cafile=str(files.ca))
    with urllib.request.urlopen(address, json.dumps(body).encode(), timeout=30, context=trust) as answer:
        assert json.load(answer)["count"] == "1"


def secured(node: NodeProcess, files: Files, *flags: str) -> None:
    node.ca_file = str(files.ca)
    node.start(*files.flags(node.name), f"--listen-client-urls=https://{node.endpoint}", *flags)


def test_each_wrong_certificate_is_named_with_its_remedy(node: NodeProcess, files: Files) -> None:
    secured(
        node,
        files,
        f"--trusted-ca-file={files.ca}",
        "--client-cert-auth",
        "--client-cert-allowed-hostname=alice.example",
    )
    certificate, key = files.issue("alice", "alice.example")
    stranger = files.issue("stranger", "alice.example", issuer=trustme.CA())
    ca = str(files.ca)

    def why_not(tls: coord.Tls | None) -> str:
        # The text would name the timeout if the client had waited for it.
        with pytest.raises(ConnectionFailed, match=r"^no endpoint could be reached: ") as caught:
            coord.connect_sync(f"https://{node.endpoint}", timeout=30, tls=tls).get("k")
        return str(caught.value)

    assert "is signed by a CA that is not trusted here" in why_not(None)
    assert node.http("/readyz") == (200, "ok\n")  # health checks have no certificate
    assert node.http("/metrics")[0] == 403
    assert "this node wants a certificate from each client" in why_not(coord.Tls(ca_file=ca))
    assert "does not know the CA" in why_not(
        coord.Tls(ca_file=ca, cert_file=str(stranger[0]), key_file=str(stranger[1]))
    )
    until(
        lambda: any("host names 'alice.example'" in line.get("reason", "") for line in node.log()),
        30,
        "the node names it",
    )
    assert "does not belong to the certificate" in why_not(
        coord.Tls(ca_file=ca, cert_file=str(certificate), key_file=str(stranger[1]))
    )
    assert "no.crt: No such file" in why_not(coord.Tls(ca_file="no.crt"))
    other = files.issue("other", "other.example")
    assert "takes no certificate for other.example" in why_not(
        coord.Tls(ca_file=ca, cert_file=str(other[0]), key_file=str(other[1]))
    )
    with coord.connect_sync(
        node.endpoint, tls=coord.Tls(ca_file=ca, cert_file=str(certificate), key_file=str(key))
    ) as client:
        assert client.put("k", b"v") == 2


@pytest.mark.nightly
def test_a_client_that_was_refused_at_first_goes_on_with_new_files(node: NodeProcess, files: Files) -> None:
    secured(node, files)
    trusted = node.directory / "trusted.crt"
    trustme.CA().cert_pem.write_to_path(trusted)
    tls = coord.Tls(ca_file=str(trusted))

    async def connect() -> None:
        async with coord.connect(node.endpoint, tls=tls, timeout=30):
            pytest.fail("the client took a certificate of another CA")

    with pytest.raises(ConnectionFailed, match=r"^no endpoint could be reached: .*trusted here"):
        trio.run(connect)
    with coord.connect_sync(node.endpoint, tls=tls, timeout=30) as client:
        with pytest.raises(ConnectionFailed, match=r"^no endpoint could be reached: "):
            client.get("k")
        trusted.write_bytes(files.ca.read_bytes())
        until(lambda: client.counters.connections, 30, "the client has read the new file")
        assert client.put("k", b"v") == 2


def test_remote_clients_without_tls_need_an_explicit_setting_and_cause_a_warning(node: NodeProcess) -> None:
    """A configuration of the first release that does this has the setting already."""
    urls = f"http://0.0.0.0:{node.client_port}", f"http://0.0.0.0:{node.peer_port}"
    flags = f"--listen-client-urls={urls[0]}", f"--listen-peer-urls={urls[1]}"
    command = [sys.executable, "-m", "coord", "serve", f"--data-dir={node.data}", *flags]
    refused = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert refused.returncode != 0
    assert all(f"{url} can be reached from other machines without TLS" in refused.stderr for url in urls)
    node.start(*flags, "--insecure")
    assert [event["url"] for event in node.events("config.bind.exposed")] == list(urls)


def test_health_checks_need_no_certificate_and_cannot_reach_keys(node: NodeProcess, files: Files) -> None:
    secured(node, files, f"--trusted-ca-file={files.ca}", "--client-cert-auth")
    trust = ssl.create_default_context(cafile=str(files.ca))
    check = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"
    read = b'POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\nContent-Length: 14\r\n\r\n{"key": "aw=="}'

    def ask(*requests: bytes) -> bytes:
        with (
            socket.create_connection(("127.0.0.1", node.client_port), 30) as plain,
            trust.wrap_socket(plain, server_hostname="localhost") as sock,
        ):
            sock.sendall(b"".join(requests))
            return b"".join(iter(lambda: sock.recv(10_000), b""))

    assert ask(check, read).count(b"HTTP/1.1 ") == 1, "the connection ends with the answer to the check"
    assert ask(check).startswith(b"HTTP/1.1 200 ")
    assert ask(read).startswith(b"HTTP/1.1 403 ")


@pytest.mark.nightly
def test_a_revoked_member_is_cut_off(make_cluster: MakeCluster, files: Files) -> None:
    cluster = make_cluster()
    revoked = files.directory / "revoked.pem"
    revoked.write_bytes(files.revoking())
    for node in cluster.nodes.values():
        node.spawn(*files.flags(node.name)[2:], f"--peer-crl-file={revoked}")
    for node in cluster.nodes.values():
        node.wait_ready()
    revoked.write_bytes(files.revoking(files.directory / "n3.crt"))
    until(lambda: cluster["n3"].http("/readyz")[0] == 503, 60, "n3 is alone")
    assert cluster.leader(besides="n3")
    reason = "the certificate of the other side was revoked (subject "
    until(lambda: any(line.get("reason", "").startswith(reason) for line in cluster["n1"].log()), 60, "n1 says why")


def test_new_files_are_used_without_a_restart_and_wrong_ones_change_nothing(node: NodeProcess, files: Files) -> None:
    secured(node, files)
    with coord.connect_sync(node.endpoint, tls=files.tls) as open_before:
        open_before.put("k", b"1")
        (files.directory / "n1.key").write_bytes(files.issue("other", "127.0.0.1")[1].read_bytes())
        event = node.wait_for_event("tls.files.refused")
        assert "n1.key: this key does not belong to the certificate in" in event["reason"]
        coord.connect_sync(node.endpoint, tls=files.tls).put("k", b"2")
        until(lambda: is_wrong(node) == "1", 15, "a metric shows it")
        assert any(
            "certificate files for clients could not be loaded" in error for error in open_before.status().errors
        )
        files.issuer = trustme.CA()
        files.issuer.cert_pem.write_to_path(files.ca)
        files.issue("n1", "127.0.0.1")
        # S54: while a thread reads the new files, connections still get the old certificate.
        until(lambda: is_wrong(node) == "0", 15, "the metric shows that all is well")
        # Its old certificate would not pass for this client, which trusts only the new CA.
        coord.connect_sync(node.endpoint, tls=files.tls).put("k", b"3")
        # The files for members are checked after those for clients.
        until(lambda: open_before.status().errors == [], 15, "the status shows it too")
        assert open_before.counters.connections_lost == 0


@pytest.mark.nightly
def test_a_new_certificate_that_has_expired_is_not_used(node: NodeProcess, files: Files) -> None:
    """Such an update often reaches all nodes at once."""
    secured(node, files)
    files.issue("n1", "127.0.0.1", ends=datetime.now(UTC) - timedelta(days=1))
    # S54: a thread reads the new files. Until it has, the old certificate would pass whatever the node decides.
    until(
        lambda: any(
            "n1.crt: the certificate has expired, is not valid yet" in event["reason"]
            for event in node.events("tls.files.refused")
        ),
        15,
        "the node refuses the new certificate",
    )
    with coord.connect_sync(node.endpoint, tls=files.tls, timeout=10) as client:
        client.put("k", b"v")


@pytest.mark.nightly
def test_members_may_call_with_a_second_certificate(make_cluster: MakeCluster, files: Files) -> None:
    """Public CAs sign certificates for servers only."""
    cluster = make_cluster(2)
    soon = datetime.now(UTC) + timedelta(days=6.5)
    serving = files.issue_for(ExtendedKeyUsageOID.SERVER_AUTH, "serving", soon + timedelta(days=90))
    calling = files.issue_for(ExtendedKeyUsageOID.CLIENT_AUTH, "calling", soon)
    for node in cluster.nodes.values():
        node.spawn(
            f"--peer-cert-file={serving[0]}", f"--peer-key-file={serving[1]}", f"--peer-trusted-ca-file={files.ca}",
            f"--peer-client-cert-file={calling[0]}", f"--peer-client-key-file={calling[1]}",
        )  # fmt: skip
    for node in cluster.nodes.values():
        node.wait_ready()
    assert cluster["n1"].wait_for_event("tls.certificate.ending", file=str(calling[0]))["days"] == 6


def is_wrong(node: NodeProcess) -> str:
    page = node.http("/metrics")[1]
    return page.partition('coord_server_certificate_files_wrong{used_for="clients"} ')[2][:1]


@pytest.mark.nightly
def test_new_files_heal_a_cluster_whose_certificates_have_all_expired(make_cluster: MakeCluster, files: Files) -> None:
    """Each node was started after the expiry, so no link between them is open."""
    cluster = make_cluster()
    yesterday = datetime.now(UTC) - timedelta(days=1)
    for node in cluster.nodes.values():
        node.ca_file = str(files.ca)
        flags = files.flags(node.name)
        files.issue(node.name, "127.0.0.1", ends=yesterday)
        node.spawn(*flags, f"--listen-client-urls=https://{node.endpoint}")
    for node in cluster.nodes.values():
        node.wait_for_event("peer.link.failed")
    for node in cluster.nodes.values():
        files.issue(node.name, "127.0.0.1")
    for node in cluster.nodes.values():
        node.wait_ready(timeout_s=15)


def client_of(files: Files, name: str) -> coord.Tls:
    certificate, key = files.issue(name, f"{name}.example")
    return coord.Tls(ca_file=str(files.ca), cert_file=str(certificate), key_file=str(key))


def test_a_revoked_certificate_ends_open_connections_and_resumes_no_session(node: NodeProcess, files: Files) -> None:
    revoked = files.directory / "revoked.pem"
    revoked.write_bytes(files.revoking())
    secured(node, files, f"--trusted-ca-file={files.ca}", f"--client-crl-file={revoked}")
    hers = client_of(files, "alice")
    his = client_of(files, "bob")
    old = ssl.create_default_context(cafile=str(files.ca))
    old.maximum_version = ssl.TLSVersion.TLSv1_2  # its sessions are resumed without a check of the certificate
    old.load_cert_chain(hers.cert_file, hers.key_file)

    def resume(session: ssl.SSLSession | None) -> ssl.SSLSession | None:
        with (
            socket.create_connection(("127.0.0.1", node.client_port), 30) as plain,
            old.wrap_socket(plain, server_hostname="localhost", session=session) as spoken,
        ):
            spoken.sendall(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert b"200 OK" in spoken.recv(10_000)
            assert spoken.session_reused == (session is not None)
            return spoken.session

    session = resume(resume(None))
    with (
        coord.connect_sync(node.endpoint, tls=hers, timeout=2) as alice,
        coord.connect_sync(node.endpoint, tls=his) as bob,
    ):
        alice.put("k", b"1")
        bob.put("k", b"2")
        revoked.write_bytes(files.revoking(Path(hers.cert_file)))
        node.wait_for_event("client.connection.dropped", timeout_s=60, reason=REVOKED)
        with pytest.raises(ConnectionFailed, match="was revoked: get a new one"):
            alice.put("k", b"3")
        with pytest.raises(ssl.SSLError, match="REVOKED"):
            resume(session)
        bob.put("k", b"4")
    assert len(node.events("client.connection.dropped")) == 1, "bob's connection goes on"


@pytest.mark.nightly
def test_clients_of_a_removed_ca_are_disconnected_and_others_reconnect(node: NodeProcess, files: Files) -> None:
    old = files.directory / "old.crt"
    new = trustme.CA()
    new.cert_pem.write_to_path(old)
    trusted = files.directory / "trusted.crt"
    trusted.write_bytes(files.ca.read_bytes() + old.read_bytes())
    secured(node, files, f"--trusted-ca-file={trusted}", "--client-cert-auth")
    certificate, key = files.issue("alice", "alice.example", issuer=new)
    hers = coord.Tls(ca_file=str(files.ca), cert_file=str(certificate), key_file=str(key))
    with (
        coord.connect_sync(node.endpoint, tls=hers, timeout=2) as alice,
        coord.connect_sync(node.endpoint, tls=client_of(files, "bob")) as bob,
    ):
        alice.put("k", b"1")
        bob.put("k", b"2")
        trusted.write_bytes(files.ca.read_bytes())
        node.wait_for_event("client.connection.dropped", timeout_s=60, reason=REVOKED)
        with pytest.raises(ConnectionFailed, match="does not know the CA"):
            alice.put("k", b"3")
        bob.put("k", b"4")


def test_the_expiry_of_a_certificate_is_announced(node: NodeProcess, files: Files) -> None:
    soon = datetime.now(UTC) + timedelta(days=6.5)
    certificate, key = files.issue("short", "127.0.0.1", ends=soon)
    node.ca_file = str(files.ca)
    node.start(f"--listen-client-urls=https://{node.endpoint}", f"--cert-file={certificate}", f"--key-file={key}")
    event = node.wait_for_event("tls.certificate.ending", used_for="clients")
    assert event["days"] == 6
    with coord.connect_sync(node.endpoint, tls=files.tls) as client:
        assert client.status().errors == ["the certificate for clients expires in 6 days"]
    page = node.http("/metrics")[1]
    assert f'coord_server_certificate_ends_at_seconds{{used_for="clients"}} {int(soon.timestamp())}' in page


def test_the_expiry_of_a_programs_certificate_is_announced(node: NodeProcess, files: Files) -> None:
    secured(node, files, f"--trusted-ca-file={files.ca}", "--client-cert-auth")
    certificate, key = files.issue("alice", "alice.example", ends=datetime.now(UTC) + timedelta(days=6.5))
    hers = coord.Tls(ca_file=str(files.ca), cert_file=str(certificate), key_file=str(key))
    with coord.connect_sync(node.endpoint, tls=hers) as alice:
        alice.put("k", b"1")
        assert node.wait_for_event("client.certificate.ending")["days"] == 6
        warning = "the certificate of a program that connects to this node expires in 6 days"
        assert f"{warning}: run 'coord explain' to see which one" in alice.status().errors


@pytest.mark.nightly
def test_the_expiry_of_a_ca_is_announced(node: NodeProcess, files: Files) -> None:
    """All certificates that it has signed expire with it."""
    issuer = make_ca(datetime.now(UTC) - timedelta(hours=12), 7)
    short = files.directory / "short.crt"
    short.write_bytes(issuer.certificate.public_bytes(Encoding.PEM))
    node.start(*files.flags(node.name), f"--trusted-ca-file={short}")
    event = node.wait_for_event("tls.certificate.ending", used_for="authority of clients")
    assert (event["file"], event["days"]) == (str(short), 6)
    with coord.connect_sync(node.endpoint) as client:
        assert client.status().errors == ["the CA for clients expires in 6 days"]
    metric = 'coord_server_certificate_ends_at_seconds{used_for="authority of members"}'
    until(lambda: metric in node.http("/metrics")[1], 30, "the files for members are checked too")


@pytest.mark.nightly
def test_the_expiry_of_a_crl_is_announced_and_sighup_reads_a_new_one(node: NodeProcess, files: Files) -> None:
    """With an expired CRL, every certificate is refused."""
    revoked = files.directory / "revoked.crl"
    revoked.write_bytes(files.revoking(days=0.5))
    node.start(*files.flags(node.name), f"--peer-crl-file={revoked}")
    assert node.wait_for_event("tls.certificate.ending", used_for="list of revoked members")["file"] == str(revoked)
    with coord.connect_sync(node.endpoint) as client:
        assert client.status().errors == ["the CRL for members expires in 0 days"]
        revoked.write_bytes(files.revoking(days=7))
        node.send(signal.SIGHUP)
        until(lambda: not client.status().errors, 30, "the new list is read")
    assert node.terminate() == 0


@pytest.mark.nightly
def test_the_certificate_of_one_member_does_not_pass_for_another(make_cluster: MakeCluster, files: Files) -> None:
    cluster = make_cluster()
    for node in cluster.nodes.values():
        node.spawn(*files.flags(node.name)[2:])
    for node in cluster.nodes.values():
        node.wait_ready()
    n3 = cluster["n3"]
    assert n3.terminate() == 0
    certificate, key = files.issue("other", "other.example")
    n3.spawn(f"--peer-cert-file={certificate}", f"--peer-key-file={key}", f"--peer-trusted-ca-file={files.ca}")
    found = cluster[cluster.leader(besides="n3")].wait_for_event("peer.hello.refused", code="other-name")
    assert (
        "the peer's certificate is for other.example, but the peer URLs of member n3 use 127.0.0.1" in found["reason"]
    )


def greet(node: NodeProcess, files: Files, pair: tuple[Path, Path], purpose: Purpose) -> Welcome | Refusal:
    """Say hello as a member that was added lately, and return the answer."""
    with coord.connect_sync(node.endpoint) as client:
        header = client.range_response("k").header
    hello = Hello(0, header.cluster_id, 77, ("http://n7.example:7380",), 1, 1, 1, header.member_id, "n7", (), 0)
    tls = coord.Tls(ca_file=str(files.ca), cert_file=str(pair[0]), key_file=str(pair[1]))

    async def ask() -> Welcome | Refusal:
        link = await open_link("127.0.0.1", node.peer_port, subprotocol=PEER_SUBPROTOCOL, timeout=30, tls=tls)
        async with link:
            link.send(encode_hello(evolve(hello, purpose=purpose, release=OWN)))
            return decode_answer(await link.recv())

    return trio.run(ask)


def test_the_certificate_of_a_client_does_not_pass_for_a_new_member(node: NodeProcess, files: Files) -> None:
    """One CA often signs both kinds, and each client is told the id of the cluster."""
    node.start(*files.flags(node.name))
    for purpose in (Purpose.MESSAGES, Purpose.SNAPSHOT, Purpose.PROBE):
        answer = greet(node, files, files.issue("alice", "alice@example.org", common_name="alice"), purpose)
        assert isinstance(answer, Refusal)
        assert "the peer's certificate is for no host, but the peer URLs of member n7 use n7.example" in answer.text
    assert isinstance(greet(node, files, files.issue("n7", "n7.example"), Purpose.MESSAGES), Welcome)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("flag", "reason"),
    [
        (
            "--peer-cert-allowed-cn=Member,other",
            "no certificate with the common name 'alice', because it accepts only the names listed in "
            "--peer-cert-allowed-cn",
        ),
        (
            "--peer-cert-allowed-hostname=members.example",
            "for n7.example, because it accepts only the hosts listed in --peer-cert-allowed-hostname",
        ),
    ],
)
def test_only_allowed_names_pass_for_members(node: NodeProcess, files: Files, flag: str, reason: str) -> None:
    """While a cluster moves to TLS, members without it are still taken."""
    node.start(*files.flags(node.name), flag, "--peer-tls=prefer")
    with pytest.raises(LinkFailed, match=reason):
        greet(node, files, files.issue("alice", "n7.example", common_name="alice"), Purpose.MESSAGES)
    assert reason in node.events("peer.connection.refused")[-1]["reason"]
    member = files.issue("n7", "n7.example", "members.example", common_name="Member")
    assert isinstance(greet(node, files, member, Purpose.MESSAGES), Welcome)
    with urllib.request.urlopen(f"{node.peer_url}/version", timeout=30) as answer:
        assert answer.status == 200


def test_a_client_ca_is_enough_to_require_client_certificates(node: NodeProcess, files: Files) -> None:
    """etcd does the same. As there, the name in a certificate is a user only with --client-cert-auth."""
    secured(node, files, f"--trusted-ca-file={files.ca}", "--audit")
    with pytest.raises(ConnectionFailed, match="this node wants a certificate from each client"):
        coord.connect_sync(node.endpoint, timeout=2, tls=files.tls).get("k")
    certificate, key = map(str, files.issue("root", "root.example", common_name="root"))
    with coord.connect_sync(node.endpoint, tls=evolve(files.tls, cert_file=certificate, key_file=key)) as client:
        client.put("k", b"v")
    assert node.wait_for_event("client.change.made")["user"] == ""


def test_a_client_certificate_that_is_not_allowed_is_refused_where_tls_is_optional(
    node: NodeProcess, files: Files
) -> None:
    allowed = "--client-cert-allowed-hostname=alice.example"
    node.start(*files.flags(node.name), f"--trusted-ca-file={files.ca}", "--client-cert-auth", allowed)
    with pytest.raises(ConnectionFailed, match=r"takes no certificate for bob\.example"):
        coord.connect_sync(node.endpoint, timeout=2, tls=client_of(files, "bob")).get("k")


@pytest.mark.nightly
def test_nodes_make_their_own_certificates(make_cluster: MakeCluster) -> None:
    """Clients that trust the CA of a node go on when its certificate is renewed."""
    cluster = make_cluster()
    for node in cluster.nodes.values():
        node.ca_file = str(node.data / "certificates" / "ca.crt")
        node.spawn("--auto-tls", "--peer-auto-tls", f"--listen-client-urls=https://{node.endpoint}")
    for node in cluster.nodes.values():
        node.wait_ready()
    node = cluster["n1"]
    tls = coord.Tls(ca_file=node.ca_file)
    with coord.connect_sync(node.endpoint, tls=tls, timeout=30) as client:
        revision = client.put("k", b"v")
        (node.data / "certificates" / "node.crt").unlink()
        assert node.terminate() == 0
        node.start("--auto-tls", "--peer-auto-tls", f"--listen-client-urls=https://{node.endpoint}")
        assert client.put("k", b"w") > revision
    with socket.create_connection(("127.0.0.1", node.peer_port), 5) as stranger:
        stranger.sendall(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert b"takes only TLS" in stranger.recv(10_000)


@pytest.mark.nightly
@pytest.mark.parametrize("kind", ["P-521", "RSA with more than 2048 bits"])
def test_a_slow_key_type_causes_a_warning(node: NodeProcess, files: Files, kind: str) -> None:
    certificate, key = files.issue("slow", "127.0.0.1")
    assert read_certificate(str(certificate), str(key)).slow_key == ""  # type: ignore[union-attr]
    files.change_key(certificate, key, rsa.generate_private_key(65537, 2048))
    assert read_certificate(str(certificate), str(key)).slow_key == ""  # type: ignore[union-attr]
    slow = ec.generate_private_key(ec.SECP521R1()) if kind == "P-521" else rsa.generate_private_key(65537, 3072)
    files.change_key(certificate, key, slow)
    node.start(f"--cert-file={certificate}", f"--key-file={key}")
    assert node.wait_for_event("tls.key.slow")["kind"] == kind
