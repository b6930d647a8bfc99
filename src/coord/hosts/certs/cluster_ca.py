"""The cluster's own CA, which `coord init` creates and whose private key every member has.

It signs the certificates of the nodes, of the user root, and of the CA that replaces it in a rotation.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from pathlib import Path

from attrs import evolve
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_private_key

from coord.command_base.errors import CommandError
from coord.files.atomic_file import write_atomically
from coord.files.host_files import HostFiles
from coord.hosts.cert_subjects import CA_DAYS, LOOPBACK_HOSTS, read_host
from coord.hosts.certs.files import pair_paths, read_ca_files, read_certificates, read_key, write_all
from coord.hosts.certs.issue import (
    ALWAYS,
    KeyPair,
    PrivateKey,
    cross_sign,
    key_matches,
    key_pem,
    make_ca,
    make_client,
    make_node,
    new_key,
)
from coord.protocol.access.ca_state import CaState, parse_ca_state
from coord.transport.tls.context import read_pem


def new_ca() -> tuple[str, str]:
    """Return the certificate and the key of a new CA."""
    return _texts(_make_ca(datetime.now(UTC)))


def new_successor(state: CaState) -> tuple[str, str, str]:
    """Create the next CA for a rotation, and return its certificate, key and cross-signed certificate as PEM.

    These are the arguments of `CaState.begun`. The last is empty if the old CA cannot cross-sign. Raises
    `CommandError`.
    """
    old = _pair(state, state.signing_key)
    new = _make_ca(_late_enough(datetime.now(UTC), old.certificate, CA_DAYS))
    cross = cross_sign(old, new)
    return *_texts(new), "" if cross is None else cross.public_bytes(Encoding.PEM).decode()


def new_host_key() -> tuple[str, bytes]:
    """Return a new private key, and the fingerprint by which a cluster registers it."""
    key = new_key()
    public = key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return key_pem(key).decode(), sha256(public).digest()


def fingerprint_of(host_key: Path) -> bytes:
    """Return the fingerprint of the private key in a file."""
    return sha256(
        read_key(host_key).public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    ).digest()


def read_signers(ca_file: Path, key_file: Path, now: datetime) -> tuple[KeyPair, KeyPair]:
    """Return the CA that signs node certificates, and the newest CA, which signs client certificates.

    The two differ only during a CA rotation. Raises `CommandError`.
    """
    try:
        state = parse_ca_state(read_pem(key_file).decode("ascii", "ignore"))
    # The key file has no state of a CA rotation, so read it as an ordinary CA key. If the file is unreadable or
    # invalid, `read_ca_files` reports that.
    except OSError, ValueError:
        return (ca := read_ca_files(ca_file, key_file, now)), ca
    return _pair(state, state.signing_key), _pair(state, state.keys[0])


def sign_root(ca_file: Path, key_file: Path, host_key: Path | None = None) -> tuple[str, str]:
    """Return a client certificate for the user root, and its key, as PEM.

    The certificate is valid for as long as the CA. That adds no risk, because it is stored next to the CA's key.
    """
    now = datetime.now(UTC)
    return _root(read_signers(ca_file, key_file, now)[1], now, read_key(host_key) if host_key else None)


def sign_node(
    ca_file: Path, key_file: Path, directory: Path, hosts: Iterable[str], days: int, host: HostFiles | None = None
) -> None:
    """Sign a node certificate, and write `node.crt` and `node.key` to `directory`. Raises `CommandError`.

    If `host` is given, also write the host's key file and its client certificate for the user root.
    """
    now = datetime.now(UTC)
    (path, key_path) = pair_paths(directory, "node")
    ca, newest = read_signers(*(host.current_ca(ca_file, key_file) if host else (ca_file, key_file)), now)
    with suppress(CommandError):
        now = _late_enough(now, read_certificates(path)[0], days)
    # The cluster identifies a host by its key, so reuse the existing key. It is stored in two files, and either one may
    # have been lost.
    places = [] if host is None else [host.key, key_path]
    key = next((read_key(place) for place in places if os.path.exists(place)), None)  # noqa: PTH110  # never raises
    pair = make_node(ca, "coord node", [*map(read_host, hosts), *LOOPBACK_HOSTS], now, days, key, start=ALWAYS)
    write_all(directory, {"node": evolve(pair, chain=ca.chain)}, replace=True)
    if host is not None:
        # Ignore a failure to write the host's key and root certificate. They are stored beside the members file, and
        # the node already warns if it cannot write that.
        with suppress(OSError):
            if not host.key.exists():
                write_atomically(host.key, pair.key_pem().decode(), 0o600)
            write_atomically(host.root, _root(newest, now, pair.key)[0], 0o644)


def _make_ca(now: datetime) -> KeyPair:
    return make_ca(now, CA_DAYS, start=ALWAYS, path_length=1)  # path length 1 lets it cross-sign the next CA


def _root(ca: KeyPair, now: datetime, key: PrivateKey | None) -> tuple[str, str]:
    root = make_client(ca, "root", _late_enough(now, ca.certificate, CA_DAYS), CA_DAYS, key, start=ALWAYS)
    # Append the CA's cross-signed certificate, if any. During a CA rotation, members that still trust only the old CA
    # need it to accept this client certificate.
    return _texts(evolve(root, chain=ca.chain))


def _late_enough(now: datetime, earlier: x509.Certificate, days: int) -> datetime:
    """Return `now`, or a later time if needed so that a certificate valid for `days` does not expire before `earlier`.

    This guards against a clock that is behind.
    """
    return max(now, earlier.not_valid_after_utc - timedelta(days=days))


def _pair(state: CaState, key_text: str) -> KeyPair:
    with suppress(ValueError, TypeError):
        key: PrivateKey = load_pem_private_key(key_text.encode(), None)  # type: ignore[assignment]
        for certificate in x509.load_pem_x509_certificates("".join(state.certificates).encode()):
            if key_matches(key, certificate):
                return KeyPair(certificate, key, state.cross.encode())
    raise CommandError(
        "the CA's key is corrupt, or has no matching certificate", hint="copy the CA's files from another member"
    )


def _texts(pair: KeyPair) -> tuple[str, str]:
    return pair.certificate_pem().decode(), pair.key_pem().decode()
