"""The CA whose key every member has: `coord init` makes it, and it signs for nodes and for root."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path

from coord.tools.cert_subjects import CA_DAYS, LOOPBACK_HOSTS, read_host
from coord.tools.certs.files import read_ca_files, write_all
from coord.tools.certs.issue import KeyPair, make_ca, make_client, make_node


def new_ca() -> tuple[str, str]:
    """Return the certificate and the key of a new CA."""
    return _texts(make_ca(datetime.now(UTC), CA_DAYS))


def sign_root(ca_file: Path, key_file: Path) -> tuple[str, str]:
    """Return a certificate for the user root, and its key. It lies beside the CA's key, so it may last as long."""
    now = datetime.now(UTC)
    return _texts(make_client(read_ca_files(ca_file, key_file, now), "root", now, CA_DAYS))


def sign_node(ca_file: Path, key_file: Path, directory: Path, hosts: Iterable[str], days: int) -> None:
    """Write `node.crt` and `node.key`. Raises `CommandError`."""
    now = datetime.now(UTC)
    ca = read_ca_files(ca_file, key_file, now)
    pair = make_node(ca, "coord node", [*map(read_host, hosts), *LOOPBACK_HOSTS], now, days)
    write_all(directory, {"node": pair}, replace=True)


def _texts(pair: KeyPair) -> tuple[str, str]:
    return pair.certificate_pem().decode(), pair.key_pem().decode()
