"""Which certificates are revoked when the CA file or the CRL changes."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from coord.transport.tls.revocation import crl_expires_at, read_trust

ONE = b"-----BEGIN CERTIFICATE-----\nAAEC\n-----END CERTIFICATE-----\n"
OTHER = b"words\r\n-----BEGIN CERTIFICATE-----\r\nAwQF\r\n-----END CERTIFICATE-----\r\n"


def revoking(*serials: int, ends: datetime | None = None) -> bytes:
    now = datetime.now(UTC)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "ca")])
    made = x509.CertificateRevocationListBuilder(name, now, ends or now + timedelta(days=1))
    for serial in serials:
        made = made.add_revoked_certificate(x509.RevokedCertificateBuilder(serial, now).build())
    return made.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256()).public_bytes(Encoding.PEM)


def test_a_removed_ca_revokes_all_and_an_added_one_none() -> None:
    both = read_trust(ONE + OTHER, b"")
    one = read_trust(ONE, b"")
    assert one.revokes(7, both)
    assert not both.revokes(7, one)
    assert not read_trust(OTHER + ONE, b"").revokes(7, both)


def test_other_blocks_and_half_written_ones_are_left_out() -> None:
    key = b"-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\nAAE\n-----END RSA PRIVATE KEY-----\n"
    assert read_trust(key + ONE, b"") == read_trust(ONE, b"")
    assert read_trust(ONE + OTHER.replace(b"AwQF", b"AwQ"), b"") == read_trust(ONE, b"")


@pytest.mark.parametrize("serial", [0x7F_11_22_33_44_55, 0x80_11_22_33_44_55, 2**159 + 12345, 2**120 - 1])
def test_a_serial_number_is_found_in_a_crl(serial: int) -> None:
    before = read_trust(ONE, revoking())
    now = read_trust(ONE, revoking(2**100, serial))
    assert now.revokes(serial, before)
    assert not now.revokes(serial + 1, before)
    assert not before.revokes(serial, before)


def test_the_earliest_crl_expiry_is_used() -> None:
    """From 2050 on, a time has another form. Many serial numbers make lengths of several bytes."""
    early = datetime(2049, 3, 4, 5, 6, 7, tzinfo=UTC)
    late = datetime(2071, 1, 2, tzinfo=UTC)
    long = revoking(*range(1, 5_000), ends=late)
    assert crl_expires_at(long) == late.timestamp()
    assert crl_expires_at(long + ONE + revoking(ends=early)) == early.timestamp()


@pytest.mark.parametrize("content", [b"", b"MA==", b"MAA=", b"MAIwAA==", b"MIT/////", b"MAgwBhcBeBcBeA=="])
def test_an_invalid_crl_has_no_expiry(content: bytes) -> None:
    assert crl_expires_at(b"-----BEGIN X509 CRL-----\n%s\n-----END X509 CRL-----\n" % content) is None
