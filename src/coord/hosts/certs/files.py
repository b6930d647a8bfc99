"""Reads and writes the directory of `coord cert`: `ca.crt`, `ca.key`, and a `.crt` and `.key` per node and client."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from datetime import UTC, datetime, timedelta
from errno import EISDIR
from pathlib import Path
from secrets import token_hex
from typing import Final

from attrs import frozen
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes

from coord.command_base.errors import CommandError, file_errors
from coord.files.atomic_file import Replacement, create_new
from coord.files.ownership import give_to_owner
from coord.hosts.cert_subjects import CA_DAYS, CERTIFICATE_DAYS, LOOPBACK_HOSTS, read_host
from coord.hosts.certs.issue import ALWAYS, KeyPair, is_signed, key_matches, make_ca, make_node
from coord.hosts.certs.verify import why_refused
from coord.text.shell import for_shell
from coord.transport.tls.context import read_pem
from coord.transport.tls.pem import pem_flaw

CA: Final = "ca"
_LOCAL: Final = "localhost"
_SELF_SIGNED: Final = "node"
_RENEW_BEFORE: Final = timedelta(days=30)
"""The certificate for localhost is renewed if it expires within this time."""
_CERTIFICATE_MODE: Final = 0o644
_KEY_MODE: Final = 0o600


@frozen
class CertificateFile:
    """A file of certificates, with the CAs that may have signed them.

    `key_problem` says what is wrong with the key of the first certificate. It is empty if there is no key beside it.
    """

    path: Path
    certificates: Sequence[x509.Certificate]
    key_problem: str
    ca_path: Path
    cas: Sequence[x509.Certificate]
    refusal: str = ""
    """Why a node would reject this certificate, its key or its CA. Empty if it would accept them."""


@frozen
class LocalFiles:
    """What nodes on this machine, and their clients, need for TLS."""

    ca: Path
    certificate: Path
    key: Path


def local_files(directory: Path) -> LocalFiles:
    """Return the paths of a CA and of a certificate and key for localhost, creating them if necessary.

    Valid files are reused, so clients that trust the CA keep working after a restart. Raises `CommandError`.
    """
    files = LocalFiles(pair_paths(directory, CA)[0], *pair_paths(directory, _LOCAL))
    now = datetime.now(UTC)
    if not _are_valid(files, now + _RENEW_BEFORE):
        ca, made = read_or_make_ca(directory, now)
        made[_LOCAL] = make_node(ca, _LOCAL, LOOPBACK_HOSTS, now, CERTIFICATE_DAYS)
        write_all(directory, made, replace=True)
    return files


def make_self_signed(directory: Path, hosts: Iterable[str], days: int) -> None:
    """Write a node certificate, and a new CA unless the existing CA is valid for `days`. Raises `CommandError`."""
    now = datetime.now(UTC)
    ca = None
    made = {}
    with suppress(CommandError):
        ca = read_ca(directory, now)
    if ca is None or ca.certificate.not_valid_after_utc < now + timedelta(days=days):
        ca = made[CA] = make_ca(now, max(days, CA_DAYS), start=ALWAYS)
    made[_SELF_SIGNED] = make_node(ca, _SELF_SIGNED, [*map(read_host, hosts), *LOOPBACK_HOSTS], now, days, start=ALWAYS)
    write_all(directory, made, replace=True)


def _are_valid(files: LocalFiles, until: datetime) -> bool:
    try:
        certificate = read_certificates(files.certificate)[0]
        key = read_key(files.key)
        is_trusted = any(is_signed(certificate, ca) for ca in read_certificates(files.ca))
    except CommandError:
        return False
    return is_trusted and key_matches(key, certificate) and certificate.not_valid_after_utc > until


def pair_paths(directory: Path, name: str) -> tuple[Path, Path]:
    """Return the paths of the certificate file and the key file for `name`."""
    return directory / f"{name}.crt", directory / f"{name}.key"


def read_or_make_ca(directory: Path, now: datetime) -> tuple[KeyPair, dict[str, KeyPair]]:
    """Return the CA in `directory`, or a new one, and the pairs to pass to `write_all`: the new CA, or nothing."""
    if any(_exists(path) for path in pair_paths(directory, CA)):
        return read_ca(directory, now), {}
    ca = make_ca(now, CA_DAYS)
    return ca, {CA: ca}


def read_ca(directory: Path, now: datetime) -> KeyPair:
    """Return the CA of `directory`. Raises `CommandError` if it cannot sign."""
    return read_ca_files(*pair_paths(directory, CA), now)


def read_ca_files(path: Path, key_path: Path, now: datetime) -> KeyPair:
    """Return the CA with this certificate and key. Raises `CommandError` if it cannot sign."""
    directory = path.parent
    if not _exists(path):
        raise CommandError(
            f"{directory} has no CA", hint=f"create one with 'coord cert ca --dir {for_shell(directory)}'"
        )
    certificates = read_certificates(path)
    if not _exists(key_path):
        raise CommandError(
            f"{key_path} is missing, and certificates cannot be signed without it",
            hint="run this command on the machine where the CA was created",
        )
    key = read_key(key_path)
    # During a CA rotation, the file holds both the old and the new CA. Pick the one that matches the key.
    certificate = next((one for one in certificates if key_matches(key, one)), None)
    if certificate is None:
        raise CommandError(f"{key_path} is not the key of {path}", hint="restore the CA's matching certificate and key")
    if not is_ca(certificate):
        raise CommandError(f"{path} is not a CA certificate, and cannot sign others")
    if certificate.not_valid_after_utc <= now:
        raise CommandError(
            f"the CA in {path} expired on {certificate.not_valid_after_utc:%Y-%m-%d}",
            hint=f"if this host's clock is right, move {path.name} and {key_path.name} aside, make another CA with "
            f"'coord cert ca --dir {for_shell(directory)}', and renew all certificates",
        )
    return KeyPair(certificate, key)


def is_ca(certificate: x509.Certificate) -> bool:
    """Return True if this certificate may sign others."""
    try:
        return certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except x509.ExtensionNotFound:
        return False


def read_certificates(path: Path) -> list[x509.Certificate]:
    """Return all certificates of a file, at least one. Raises `CommandError`."""
    data = _read(path)
    try:
        if b"-----BEGIN" not in data:
            return [x509.load_der_x509_certificate(data)]
        return x509.load_pem_x509_certificates(data)
    except ValueError:
        if flaw := pem_flaw(data):
            raise CommandError(f"{path}: {flaw}") from None
        what = "a private key, but no certificate" if b"PRIVATE KEY-----" in data else "no valid certificate"
        raise CommandError(f"{path} holds {what}") from None


def read_key(path: Path) -> CertificateIssuerPrivateKeyTypes:
    """Return the private key of a file. Raises `CommandError`."""
    data = _read(path)
    try:
        return serialization.load_pem_private_key(data, None)  # type: ignore[return-value]
    except TypeError:
        hint = f"write an unencrypted copy with 'openssl pkey -in {for_shell(path)} -out FILE'"
        raise CommandError(
            f"the key in {path} is protected by a password, which coord does not support", hint=hint
        ) from None
    except ValueError:
        flaw = pem_flaw(data)
        raise CommandError(f"{path}: {flaw}" if flaw else f"{path} holds no valid private key") from None


def load_with_key_and_ca(path: Path, ca_path: Path | None) -> CertificateFile:
    """Read a file of certificates, and the key and the CA beside it. If `ca_path` is given, it must exist."""
    certificates = read_certificates(path)
    beside = path.with_name(f"{CA}.crt")
    cas = read_certificates(ca_path or beside) if ca_path or _exists(beside) else ()
    ca_path = ca_path or beside
    key_path = path if b"PRIVATE KEY-----" in _read(path) else path.with_suffix(".key")
    # Check only what a node would check. It never reads a CA's key, which may have a password, and it does not verify a
    # self-signed certificate against another CA.
    is_presented = path != ca_path and _exists(key_path)
    is_signed_by_ca = cas and not is_signed(certificates[0], certificates[0])
    with file_errors():
        refusal = why_refused(path, key_path if is_presented else None, ca_path if is_signed_by_ca else None)
    return CertificateFile(path, certificates, _key_problem(key_path, certificates[0]), ca_path, cas, refusal)


def _key_problem(path: Path, certificate: x509.Certificate) -> str:
    try:
        # An encrypted key cannot be compared with the certificate, so it is assumed to match.
        if not _exists(path) or b"ENCRYPTED" in _read(path) or key_matches(read_key(path), certificate):
            return ""
    except CommandError as failure:
        return failure.text
    return f"the key in {path} does not match this certificate"


def _exists(path: Path) -> bool:
    try:
        path.stat()
    except FileNotFoundError, NotADirectoryError:
        return False
    except OSError as error:
        raise CommandError(f"cannot read {path}: {error.strerror}") from None
    return True


def _read(path: Path) -> bytes:
    try:
        return read_pem(path)
    except OSError as error:
        raise CommandError(f"cannot read {path}: {error.strerror}") from None


def write_all(directory: Path, pairs: Mapping[str, KeyPair], *, replace: bool) -> None:
    """Write `<name>.crt` and `<name>.key` for each of `pairs`. Keys are readable only by their owner.

    All files are synced before the first one is renamed into place, so only a failure between two renames can leave
    some of them old and some new.

    Raises `CommandError` on failure, including if a file exists and `replace` is False.
    """
    files: dict[Path, bytes] = {}
    for name, pair in pairs.items():
        path, key_path = pair_paths(directory, name)
        files |= {path: pair.certificate_pem(), key_path: pair.key_pem()}
    try:
        with ExitStack() as undo:
            staged = [_stage(path, data, undo) for path, data in files.items()]
            if not replace:
                for path in files:
                    _reserve(path)
                    undo.callback(path.unlink)
            for new in staged:
                new.rename(is_durable=False)
            undo.pop_all()
    except OSError as error:
        raise CommandError(f"cannot write {error.filename or 'certificates'}: {error.strerror}") from None


def _reserve(path: Path) -> None:
    """Reserve `path` by creating it exclusively, so that only one of two concurrent commands succeeds."""
    try:
        os.close(create_new(path, _KEY_MODE))
    except FileExistsError:
        hint = "pass --force to overwrite it"
        if path.stem == CA:
            hint += (
                ", but then the CA's key is lost, and all certificates have to be renewed. To keep this CA, specify "
                "another --dir, or move its files aside"
            )
        raise CommandError(f"{path} already exists", hint=hint) from None


def _stage(path: Path, data: bytes, undo: ExitStack) -> Replacement:
    """Write `data` to a temporary file next to `path`. `undo` deletes it on failure."""
    if not path.parent.is_dir():
        path.parent.mkdir(parents=True, exist_ok=True)
        give_to_owner(path.parent)
    if path.is_dir():
        raise IsADirectoryError(EISDIR, os.strerror(EISDIR), str(path))
    fresh = path.with_name(f".{path.name}.{token_hex(4)}")
    mode = _KEY_MODE if path.suffix == ".key" else _CERTIFICATE_MODE
    new = undo.enter_context(Replacement(path, fresh, lambda part: create_new(part, mode)))
    give_to_owner(fresh)
    with suppress(FileNotFoundError, PermissionError):
        # Keep the owner of the existing file. If root renews the certificates, the node's user must still be able to
        # read them.
        owner = path.stat()
        os.fchown(new.file.fileno(), owner.st_uid, owner.st_gid)
    new.write(data)
    return new
