"""A node's own certificate: when it is made, and when made again."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trustme

from coord.config import load
from coord.files.host_files import HostFiles
from coord.hosts.certs import cluster_ca
from coord.hosts.certs.files import make_self_signed, read_certificates
from coord.hosts.certs.verify import why_refused
from coord.protocol.access.ca_state import parse_ca_state
from coord.server.tls.self_signed import SelfSignedCertificate
from coord.transport.tls.certificate import read_certificate


def own(directory: Path, made: list[list[str]], **flags: Any) -> SelfSignedCertificate:
    """Return the certificate of a node with these flags. `made` gets the hosts of each one that is made."""

    def make(where: Path, hosts: Iterable[str], days: int) -> None:
        made.append(list(hosts))
        make_self_signed(where, hosts, days)

    settings = {"data-dir": str(directory), "auto-tls": True, **flags}
    return SelfSignedCertificate(load(settings, {}, lambda _: ""), make)


def test_the_certificate_is_made_once_and_again_for_another_host(tmp_path: Path) -> None:
    made: list[list[str]] = []
    own(tmp_path, made).prepare()
    own(tmp_path, made).prepare()
    assert made == [["127.0.0.1"]]
    elsewhere = {"advertise-client-urls": "https://N1.example:7379,https://[2001:db8::1]:7379"}
    own(tmp_path, made, **elsewhere).prepare()
    own(tmp_path, made, **elsewhere).prepare()
    assert made[1:] == [["127.0.0.1", "2001:db8::1", "n1.example"]]


def test_the_certificate_is_renewed_before_its_expiry_by_the_same_ca(tmp_path: Path) -> None:
    made: list[list[str]] = []
    certificate = own(tmp_path, made, **{"self-signed-cert-validity": "2"})
    certificate.prepare()
    ca = (tmp_path / "certificates" / "ca.crt").read_bytes()
    cert_file, key_file = map(Path, certificate.files)
    for days, is_renewed in ((31, False), (29, True), (-1, True)):
        made.clear()
        pair = trustme.CA().issue_cert("127.0.0.1", not_after=datetime.now(UTC) + timedelta(days=days))
        pair.cert_chain_pems[0].write_to_path(cert_file)
        pair.private_key_pem.write_to_path(key_file)
        certificate.renew()
        assert bool(made) == is_renewed
    found = read_certificate(*certificate.files)
    assert found is not None
    assert 729 < (found.expires_at - datetime.now(UTC).timestamp()) / 86_400 <= 730
    assert (tmp_path / "certificates" / "ca.crt").read_bytes() == ca


@pytest.mark.parametrize("damage", ["node.crt", "node.key", "ca.key"])
def test_a_damaged_file_is_replaced(tmp_path: Path, damage: str) -> None:
    made: list[list[str]] = []
    certificate = own(tmp_path, made)
    certificate.prepare()
    (tmp_path / "certificates" / damage).write_text("damaged")
    (tmp_path / "certificates" / "node.crt").unlink()
    certificate.renew()
    assert len(made) == 2
    assert read_certificate(*certificate.files)


def test_given_certificates_take_precedence(tmp_path: Path) -> None:
    made: list[list[str]] = []
    own(tmp_path, made, **{"cert-file": "a", "key-file": "b"}).prepare()
    assert made == []
    own(tmp_path, made, **{"cert-file": "a", "key-file": "b", "peer-auto-tls": True}).prepare()
    assert len(made) == 1


def test_the_certificate_has_the_names_of_balancers_and_no_other_word_of_the_whitelist(tmp_path: Path) -> None:
    made: list[list[str]] = []
    whitelist = f"LB.example.,10.0.0.9,*,*.example,0.0.0.0,fe80::1%eth0,-a,1.2,{'a.' * 130}a"
    for _ in range(2):
        own(tmp_path, made, **{"host-whitelist": whitelist}).prepare()
    assert made == [["10.0.0.9", "127.0.0.1", "lb.example"]]


@pytest.mark.parametrize("wrong", [timedelta(hours=8), timedelta(days=800), -timedelta(days=20 * 365)])
def test_a_wrong_clock_spoils_no_certificate_and_no_new_ca(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, wrong: timedelta
) -> None:
    host = HostFiles(tmp_path / "members.json")
    ca = (tmp_path / "ca.crt", tmp_path / "ca.key")
    for path, text in zip(ca, cluster_ca.new_ca(), strict=True):
        path.write_text(text)
    cluster_ca.sign_node(*ca, tmp_path, ["n1"], 365, host)
    monkeypatch.setattr(cluster_ca, "datetime", SimpleNamespace(now=lambda zone: datetime.now(zone) + wrong))
    state = parse_ca_state(ca[1].read_text(), ca[0].read_text())
    for _ in range(2):
        cluster_ca.sign_node(*ca, tmp_path, ["n1"], 365, host)
        for path in (tmp_path / "node.crt", host.root):
            for certificate in read_certificates(path):
                assert certificate.not_valid_before_utc < datetime.now(UTC)
                assert certificate.not_valid_after_utc > datetime.now(UTC) + timedelta(days=364)
            assert not why_refused(path, host.key, ca[0])
        host.ca_key.write_text(state.begun(*cluster_ca.new_successor(state)).text())
