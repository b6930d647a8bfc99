"""Whom a node's TLS settings let in, and by which names."""

from __future__ import annotations

import ssl
from contextlib import suppress
from pathlib import Path

import pytest
import trustme

from bench.launcher import until
from coord.config import load, read_file
from coord.config.addresses import is_certified
from coord.observe.log import RecordingLog
from coord.server.tls.self_signed import SelfSignedCertificate, make_none
from coord.server.tls.settings import NodeTls, open_tls
from coord.transport.tls.context import Tls


def files_of(directory: Path, signer: trustme.CA, *names: str) -> Tls:
    """Return a certificate that `signer` has issued, with that CA as the only one trusted."""
    directory.mkdir(exist_ok=True)
    ca_file, cert_file, key_file = (str(directory / name) for name in ("ca.crt", "node.crt", "node.key"))
    made = signer.issue_cert(*names)
    signer.cert_pem.write_to_path(ca_file)
    Path(cert_file).write_bytes(b"".join(part.bytes() for part in made.cert_chain_pems))
    made.private_key_pem.write_to_path(key_file)
    return Tls(ca_file=ca_file, cert_file=cert_file, key_file=key_file)


def node_with(files: Tls, **more: str) -> NodeTls:
    flags = {"cert-file": files.cert_file, "key-file": files.key_file, "trusted-ca-file": files.ca_file}
    config = load({**flags, **{f"peer-{name}": file for name, file in flags.items()}, **more}, {}, read_file)
    return open_tls(config, SelfSignedCertificate(config, make_none), RecordingLog())


def shake_hands(server: ssl.SSLContext, client: ssl.SSLContext, host: str = "n1.example") -> ssl.SSLObject:
    """Return the server's side. Raises `ssl.SSLError`."""
    there = ssl.MemoryBIO()
    back = ssl.MemoryBIO()
    sides = client.wrap_bio(back, there, server_hostname=host), server.wrap_bio(there, back, server_side=True)
    for side in sides * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return sides[1]


def test_an_intermediate_ca_is_enough_and_its_siblings_are_not_trusted(tmp_path: Path) -> None:
    root = trustme.CA()
    ours = files_of(tmp_path / "ours", root.create_child_ca(), "n1.example")
    other = files_of(tmp_path / "other", root.create_child_ca(), "n1.example")
    stranger = Tls(ca_file=ours.ca_file, cert_file=other.cert_file, key_file=other.key_file)
    node = node_with(ours)
    assert shake_hands(node.members.accepting.context(), node.members.dialing.context()).getpeercert()
    assert shake_hands(node.clients.context(), ours.context()).getpeercert()
    for client in (stranger, other):
        with pytest.raises(ssl.SSLCertVerificationError):
            shake_hands(node.clients.context(), client.context())


def test_a_final_dot_is_no_part_of_the_certified_name(tmp_path: Path) -> None:
    files = files_of(tmp_path, trustme.CA(), "n1.example")
    server = node_with(files).clients.context()
    assert shake_hands(server, files.context(), "n1.example.").getpeercert()
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(server, files.context(), "n2.example.")


def test_the_certified_hosts_follow_the_file(tmp_path: Path) -> None:
    ca = trustme.CA()
    clients = node_with(files_of(tmp_path, ca, "n1.example")).clients
    first = clients.context()
    files_of(tmp_path, ca, "*.coord.svc", "a-longer-name.example")
    until(lambda: clients.context() is not first, 60)  # a thread reads the files
    hosts = ("n1.example", "n1.coord.svc", "N1.coord.svc.", "coord.svc", "a.b.coord.svc")
    assert [is_certified(host, clients.hosts()) for host in hosts] == [False, True, True, False, False]


def test_only_the_chosen_cipher_suites_are_offered(tmp_path: Path) -> None:
    files = files_of(tmp_path, trustme.CA(), "n1.example")
    node = node_with(files, **{"cipher-suites": "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305,TLS_RSA_WITH_AES_128_CBC_SHA"})
    for server in (node.clients, node.members.accepting):
        client = files.context()
        client.maximum_version = ssl.TLSVersion.TLSv1_2
        assert shake_hands(server.context(), client).cipher()[0] == "ECDHE-ECDSA-CHACHA20-POLY1305"
