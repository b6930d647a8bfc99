"""Computes the details and the problems that `coord cert show` prints for a certificate. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from typing import Final

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from coord.hosts.certs.files import CertificateFile, is_ca
from coord.hosts.certs.issue import is_signed
from coord.text.quoting import quote

SOON_DAYS: Final = 30
_USES: Final = {
    ExtendedKeyUsageOID.SERVER_AUTH: "server",
    ExtendedKeyUsageOID.CLIENT_AUTH: "client",
    ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE: "any",
}


def describe(file: CertificateFile, now: datetime) -> Iterator[tuple[dict[str, str], list[str]]]:
    """Yield the facts and the problems of each certificate in a file."""
    for number, certificate in enumerate(file.certificates):
        problems = list(_problems(file, number, now))
        if file.refusal and not number and not problems:
            problems.append(file.refusal)
        facts = {
            "subject": common_name(certificate.subject),
            "names": ", ".join(names(certificate)) or "none",
            "uses": _uses(certificate),
            "issuer": _issuer(file, certificate),
            "expires": _expiry(certificate, now),
        }
        yield facts, problems


def common_name(name: x509.Name) -> str:
    """Return the common name, or the whole name if it has none."""
    common = name.get_attributes_for_oid(NameOID.COMMON_NAME)
    return _printable(str(common[0].value) if common else name.rfc4514_string() or "nobody")


def names(certificate: x509.Certificate) -> list[str]:
    """Return the host names and addresses that a certificate is for."""
    try:
        hosts = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return []
    return [_printable(str(host.value)) for host in hosts]


def _printable(text: str) -> str:
    return text if text.isprintable() else quote(text)


def _uses(certificate: x509.Certificate) -> str:
    if is_ca(certificate):
        return "CA, which signs others"
    uses = _listed_uses(certificate)
    return ", ".join(_USES.get(use, use.dotted_string) for use in uses) if uses else "any"


def _listed_uses(certificate: x509.Certificate) -> list[x509.ObjectIdentifier]:
    try:
        return list(certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value)
    except x509.ExtensionNotFound:
        return []


def _issuer(file: CertificateFile, certificate: x509.Certificate) -> str:
    if is_signed(certificate, certificate):
        return "itself"
    unchecked = "" if file.cas else f" (not checked, because {file.ca_path} does not exist)"
    return common_name(certificate.issuer) + unchecked


def _expiry(certificate: x509.Certificate, now: datetime) -> str:
    end = certificate.not_valid_after_utc
    days = (end.date() - now.date()).days
    left = f", in {days} days" if end > now else ""
    return f"{end:%Y-%m-%d}{left}" + (": renew it" if left and days < SOON_DAYS else "")


def _problems(file: CertificateFile, number: int, now: datetime) -> Iterator[str]:
    certificate = file.certificates[number]
    if certificate.not_valid_after_utc <= now:
        yield "the certificate has expired"
    if certificate.not_valid_before_utc > now:
        begin = certificate.not_valid_before_utc
        yield (
            f"the certificate is not valid before {begin:%Y-%m-%d %H:%M} UTC, but this host's clock shows "
            f"{now:%Y-%m-%d %H:%M}"
        )
    if ExtendedKeyUsageOID.SERVER_AUTH in _listed_uses(certificate) and not names(certificate):
        yield "the certificate lists no host name or IP address, so clients reject it as a server certificate"
    if number:
        return
    if file.key_problem:
        yield file.key_problem
    is_root = is_ca(certificate) and is_signed(certificate, certificate)
    if file.cas and not is_root:
        yield from _problems_of_chain(file, now)


def _problems_of_chain(file: CertificateFile, now: datetime) -> Iterator[str]:
    """Yield a problem if the file's certificate chain does not lead to a known, unexpired CA.

    Each certificate must be signed either by one of the CAs or by the next certificate in the file.
    """
    for certificate, following in zip(file.certificates, [*file.certificates[1:], None], strict=True):
        ca = next((one for one in file.cas if is_signed(certificate, one)), None)
        if ca is not None:
            if ca.not_valid_after_utc <= now:
                yield f"the certificate's CA in {file.ca_path} has expired"
            return
        if following is None or not is_signed(certificate, following):
            break
    yield f"the CA in {file.ca_path} did not sign this certificate"
