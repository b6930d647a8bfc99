"""Certificates for tests, made on the spot."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

import coord


class Files:
    """A CA, and certificates that it has signed, in a directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.issuer = trustme.CA()
        self.ca = directory / "ca.crt"
        self.issuer.cert_pem.write_to_path(self.ca)

    def issue(
        self,
        name: str,
        *hosts: str,
        issuer: trustme.CA | None = None,
        ends: datetime | None = None,
        common_name: str | None = None,
    ) -> tuple[Path, Path]:
        """Write a certificate for some hosts, and its key."""
        made = (issuer or self.issuer).issue_cert(*hosts, not_after=ends, common_name=common_name)
        certificate = self.directory / f"{name}.crt"
        key = self.directory / f"{name}.key"
        certificate.write_bytes(b"".join(part.bytes() for part in made.cert_chain_pems))
        made.private_key_pem.write_to_path(key)
        return certificate, key

    def issue_for(self, use: x509.ObjectIdentifier, name: str, ends: datetime) -> tuple[Path, Path]:
        """Write a certificate for this machine that has only one use, and its key."""
        certificate, key = self.issue(name, "127.0.0.1")
        both = x509.load_pem_x509_certificate(certificate.read_bytes())
        made = x509.CertificateBuilder(
            both.issuer, both.subject, both.public_key(), both.serial_number, both.not_valid_before_utc, ends
        )
        for one in both.extensions:
            is_use = isinstance(one.value, x509.ExtendedKeyUsage)
            made = made.add_extension(x509.ExtendedKeyUsage([use]) if is_use else one.value, one.critical)
        certificate.write_bytes(made.sign(self._key(), hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
        return certificate, key

    def change_key(self, certificate: Path, key: Path, new: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey) -> None:
        """Write a certificate again, for another key."""
        old = x509.load_pem_x509_certificate(certificate.read_bytes())
        dates = old.not_valid_before_utc, old.not_valid_after_utc
        made = x509.CertificateBuilder(
            old.issuer, old.subject, new.public_key(), old.serial_number, *dates, list(old.extensions)
        )
        pem = serialization.Encoding.PEM
        certificate.write_bytes(made.sign(self._key(), hashes.SHA256()).public_bytes(pem))
        key.write_bytes(new.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()))

    def _key(self) -> ec.EllipticCurvePrivateKey:
        key = serialization.load_pem_private_key(self.issuer.private_key_pem.bytes(), None)
        assert isinstance(key, ec.EllipticCurvePrivateKey)
        return key

    def flags(self, name: str) -> tuple[str, ...]:
        """Return the flags of a node that has a certificate for clients and members."""
        certificate, key = self.issue(name, "127.0.0.1", "localhost")
        return (
            f"--cert-file={certificate}", f"--key-file={key}", f"--peer-cert-file={certificate}",
            f"--peer-key-file={key}", f"--peer-trusted-ca-file={self.ca}",
        )  # fmt: skip

    def revoking(self, *certificates: Path, days: float = 2) -> bytes:
        """Return the CA's list of revoked certificates."""
        issuer = x509.load_pem_x509_certificate(self.issuer.cert_pem.bytes())
        now = datetime.now(UTC)
        made = x509.CertificateRevocationListBuilder(issuer.subject, now, now + timedelta(days=days))
        for path in certificates:
            serial = x509.load_pem_x509_certificate(path.read_bytes()).serial_number
            made = made.add_revoked_certificate(x509.RevokedCertificateBuilder(serial, now).build())
        return made.sign(self._key(), hashes.SHA256()).public_bytes(serialization.Encoding.PEM)

    @property
    def tls(self) -> coord.Tls:
        return coord.Tls(ca_file=str(self.ca))
