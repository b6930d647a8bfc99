"""A host keeps one key, and root's profile follows it (S52)."""

from __future__ import annotations

import shutil
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from coord.client.connection.profile import Profile, read_profile, render_profile
from coord.files.host_files import HostFiles
from coord.hosts.certs.cluster_ca import new_ca, new_host_key, sign_node, sign_root
from coord.hosts.certs.issue import make_ca, make_client, new_key
from coord.transport.tls.der import key_in


@pytest.fixture
def host(tmp_path: Path) -> HostFiles:
    for name, text in zip(("ca.crt", "ca.key"), new_ca(), strict=True):
        (tmp_path / name).write_text(text)
    return HostFiles(tmp_path / "members.json")


def sign(host: HostFiles, *, is_old_release: bool = False) -> bytes:
    home = host.members_file.parent
    sign_node(home / "ca.crt", home / "ca.key", home / "data", ["h1"], 1, None if is_old_release else host)
    return key_in((home / "data/node.crt").read_bytes())


@pytest.mark.parametrize(
    "make", [new_key, ed25519.Ed25519PrivateKey.generate, lambda: rsa.generate_private_key(3, 2048)]
)
def test_a_fingerprint_is_the_hash_of_the_public_key(make) -> None:
    now = datetime.now(UTC)
    key = make()
    pair = make_client(make_ca(now, 1), "ann", now, 1, key)
    expected = sha256(key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).digest()
    der = pair.certificate.public_bytes(Encoding.DER)
    assert key_in(pair.key_pem() + pair.certificate_pem()) == key_in(der) == expected
    assert key_in(der[:-1]) == key_in(b"") == b""


def test_the_key_outlasts_an_upgrade_and_the_loss_of_either_copy(host: HostFiles, tmp_path: Path) -> None:
    key = sign(host, is_old_release=True)
    assert sign(host) == key_in(host.root.read_bytes()) == key
    assert host.key.stat().st_mode & 0o777 == 0o600
    shutil.rmtree(tmp_path / "data")
    assert sign(host) == key
    host.key.unlink()
    assert sign(host) == key
    text, fingerprint = new_host_key()
    host.key.write_text(text)
    assert sign(host) == fingerprint


def test_only_the_hosts_own_profile_takes_its_key(host: HostFiles, tmp_path: Path) -> None:
    old = sign_root(tmp_path / "ca.crt", tmp_path / "ca.key")
    text = render_profile(Profile(("https://h1:7379",), "ca.crt", *old, members_file=str(host.members_file)))
    own = tmp_path / "client.toml"
    copy = tmp_path / "home/client.toml"
    copy.parent.mkdir()
    for path in (own, copy, tmp_path / "coord.toml"):
        path.write_text(text)
    assert read_profile(own).key == old[1]
    sign(host)
    assert (read_profile(own).cert, read_profile(own).key) == (host.root.read_text(), host.key.read_text())
    assert read_profile(copy).key == old[1]
    host.key.unlink()
    assert (read_profile(own).cert, read_profile(own).key) == old
