"""The CA whose key every member has: `coord init` makes it, and it signs for nodes and for root."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path

from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from coord.atomic_file import write_atomically
from coord.host_files import HostFiles
from coord.tools.cert_subjects import CA_DAYS, LOOPBACK_HOSTS, read_host
from coord.tools.certs.files import pair_paths, read_ca_files, read_key, write_all
from coord.tools.certs.issue import KeyPair, key_pem, make_ca, make_client, make_node, new_key


def new_ca() -> tuple[str, str]:
    """Return the certificate and the key of a new CA."""
    return _texts(make_ca(datetime.now(UTC), CA_DAYS))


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


def sign_root(ca_file: Path, key_file: Path, host_key: Path | None = None) -> tuple[str, str]:
    """Return a certificate for the user root, and its key. It lies beside the CA's key, so it may last as long."""
    now, key = datetime.now(UTC), read_key(host_key) if host_key else None
    return _texts(make_client(read_ca_files(ca_file, key_file, now), "root", now, CA_DAYS, key))


def sign_node(
    ca_file: Path, key_file: Path, directory: Path, hosts: Iterable[str], days: int, host: HostFiles | None = None
) -> None:
    """Write `node.crt` and `node.key`, and the `host`'s key and certificate of root. Raises `CommandError`."""
    now = datetime.now(UTC)
    ca = read_ca_files(ca_file, key_file, now)
    # The cluster knows the host by its key. It lies in two places, so either may be lost.
    places = [] if host is None else [host.key, pair_paths(directory, "node")[1]]
    key = next((read_key(place) for place in places if os.path.exists(place)), None)  # noqa: PTH110  # never raises
    pair = make_node(ca, "coord node", [*map(read_host, hosts), *LOOPBACK_HOSTS], now, days, key)
    write_all(directory, {"node": pair}, replace=True)
    if host is not None:
        with suppress(OSError):  # the node warns that it cannot write the members file
            if not host.key.exists():
                write_atomically(host.key, pair.key_pem().decode(), 0o600)
            write_atomically(host.root, _texts(make_client(ca, "root", now, CA_DAYS, pair.key))[0], 0o644)


def _texts(pair: KeyPair) -> tuple[str, str]:
    return pair.certificate_pem().decode(), pair.key_pem().decode()
