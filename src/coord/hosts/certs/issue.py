"""Makes a CA and the certificates that it signs, in memory."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from typing import Final

from attrs import frozen
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes, CertificatePublicKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from coord.hosts.cert_subjects import Host

PrivateKey = CertificateIssuerPrivateKeyTypes

_CLOCK_SKEW: Final = timedelta(hours=1)
"""Certificates are backdated by this much, because the clock of a machine that checks them may be slow."""
ALWAYS: Final = datetime(2000, 1, 1, tzinfo=UTC)
"""The start of validity for certificates that are signed automatically. If the current time were used and the clock was
ahead, the certificate would be "not yet valid" once the clock is corrected."""


@frozen
class KeyPair:
    """A certificate and its private key."""

    certificate: x509.Certificate
    key: PrivateKey
    chain: bytes = b""
    """The intermediate CAs that follow the certificate in its file."""

    def certificate_pem(self) -> bytes:
        """Return the text of the certificate's file."""
        return self.certificate.public_bytes(serialization.Encoding.PEM) + self.chain

    def key_pem(self) -> bytes:
        """Return the text of the key's file, which has no password."""
        return key_pem(self.key)


def new_key() -> PrivateKey:
    """Return a new private key."""
    return ec.generate_private_key(ec.SECP256R1())


def key_pem(key: PrivateKey) -> bytes:
    """Return the text of a key's file, which has no password."""
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def make_ca(now: datetime, days: int, *, start: datetime | None = None, path_length: int = 0) -> KeyPair:
    """Return a new CA. Its name is unique, so that two CAs are never confused."""
    key = new_key()
    identifier = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    name = _name(f"coord CA {identifier.digest.hex()[:8]}")
    builder = _builder(name, name, key.public_key(), start or now - _CLOCK_SKEW, now + timedelta(days=days))
    return KeyPair(_signed(_as_ca(builder, path_length), key), key)


def cross_sign(old: KeyPair, new: KeyPair) -> x509.Certificate | None:
    """Return the new CA's certificate signed by the old CA, so that whoever trusts the old CA accepts the new one.

    Returns None if the old CA does not allow intermediates, like the CAs created by release 0.4.
    """
    if old.certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.path_length == 0:
        return None
    names = (new.certificate.subject, old.certificate.subject)
    end = old.certificate.not_valid_after_utc
    builder = _as_ca(_builder(*names, new.key.public_key(), ALWAYS, end), 0)
    return _signed(builder.add_extension(_authority_identifier(old.certificate), critical=False), old.key)


def make_node(
    ca: KeyPair,
    name: str,
    hosts: Iterable[Host],
    now: datetime,
    days: int,
    key: PrivateKey | None = None,
    *,
    start: datetime | None = None,
) -> KeyPair:
    """Return a certificate for a node reachable at `hosts`, usable both as a server and as a client of its peers."""
    names = [x509.DNSName(host) if isinstance(host, str) else x509.IPAddress(host) for host in dict.fromkeys(hosts)]
    uses = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    return _make_signed(ca, name, uses, x509.SubjectAlternativeName(names), now, days, key or new_key(), start)


def make_client(
    ca: KeyPair, name: str, now: datetime, days: int, key: PrivateKey | None = None, *, start: datetime | None = None
) -> KeyPair:
    """Return a certificate with the common name `name` that is valid only for TLS clients, and not for servers."""
    return _make_signed(ca, name, [ExtendedKeyUsageOID.CLIENT_AUTH], None, now, days, key or new_key(), start)


def is_signed(certificate: x509.Certificate, by: x509.Certificate) -> bool:
    """Return True if `certificate` was issued directly by the certificate `by`."""
    try:
        certificate.verify_directly_issued_by(by)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True


def key_matches(key: PrivateKey, certificate: x509.Certificate) -> bool:
    """Return True if this is the certificate's key."""
    return key.public_key() == certificate.public_key()


def _make_signed(
    ca: KeyPair,
    name: str,
    uses: Sequence[x509.ObjectIdentifier],
    hosts: x509.SubjectAlternativeName | None,
    now: datetime,
    days: int,
    key: PrivateKey,
    start: datetime | None,
) -> KeyPair:
    # A certificate is invalid once its CA has expired, so it expires no later.
    end = min(now + timedelta(days=days), ca.certificate.not_valid_after_utc)
    builder = (
        _builder(_name(name), ca.certificate.subject, key.public_key(), start or now - _CLOCK_SKEW, end)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(signs_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
        .add_extension(_authority_identifier(ca.certificate), critical=False)
    )
    if hosts is not None:
        builder = builder.add_extension(hosts, critical=False)
    return KeyPair(_signed(builder, ca.key), key)


def _signed(builder: x509.CertificateBuilder, key: PrivateKey) -> x509.Certificate:
    # Ed25519 and Ed448 have a built-in hash, so no hash algorithm may be passed for them.
    has_hash = isinstance(key, ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey)
    return builder.sign(key, None if has_hash else hashes.SHA256())


def _as_ca(builder: x509.CertificateBuilder, path_length: int) -> x509.CertificateBuilder:
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=path_length), critical=True)
    return builder.add_extension(_key_usage(signs_certificates=True), critical=True)


def _builder(
    subject: x509.Name, issuer: x509.Name, key: CertificatePublicKeyTypes, start: datetime, end: datetime
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(start)
        .not_valid_after(end)
        # Python rejects certificates that lack the subject key identifier or the authority key identifier.
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _authority_identifier(ca: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    try:
        own = ca.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
    except x509.ExtensionNotFound:
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(ca.public_key())  # type: ignore[arg-type]
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(own.value)
