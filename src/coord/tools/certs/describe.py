"""What `coord cert show` says of a certificate, and what is wrong with it. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from typing import Final

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from coord.tools.certs.files import Look, is_authority
from coord.tools.certs.issue import is_signed
from coord.tools.quoting import quote

SOON_DAYS: Final = 30
_USES: Final = {
    ExtendedKeyUsageOID.SERVER_AUTH: "server",
    ExtendedKeyUsageOID.CLIENT_AUTH: "client",
    ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE: "any",
}


def describe(look: Look, now: datetime) -> tuple[str, bool]:
    """Return what to print about a file, and whether all is well with it."""
    lines = []
    is_good = True
    for number, certificate in enumerate(look.certificates):
        problems = list(_problems(look, number, now))
        is_good = is_good and not problems
        facts = [
            ("who", who(certificate.subject)),
            ("names", ", ".join(names(certificate)) or "none"),
            ("uses", _uses(certificate)),
            ("issuer", _issuer(look, certificate)),
            ("last day", _last_day(certificate, now)),
            *(("wrong", problem) for problem in problems),
        ]
        lines += [str(look.path), *(f"  {label:<10}{text}" for label, text in facts)]
    return "\n".join(lines) + "\n", is_good


def who(name: x509.Name) -> str:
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
    if is_authority(certificate):
        return "authority, which signs others"
    uses = _listed_uses(certificate)
    return ", ".join(_USES.get(use, use.dotted_string) for use in uses) if uses else "any"


def _listed_uses(certificate: x509.Certificate) -> list[x509.ObjectIdentifier]:
    try:
        return list(certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value)
    except x509.ExtensionNotFound:
        return []


def _issuer(look: Look, certificate: x509.Certificate) -> str:
    if is_signed(certificate, certificate):
        return "itself"
    unchecked = "" if look.authorities else f" (not checked, because {look.authority_path} is not there)"
    return who(certificate.issuer) + unchecked


def _last_day(certificate: x509.Certificate, now: datetime) -> str:
    end = certificate.not_valid_after_utc
    days = (end.date() - now.date()).days
    left = f", in {days} days" if end > now else ""
    return f"{end:%Y-%m-%d}{left}" + (": renew it" if left and days < SOON_DAYS else "")


def _problems(look: Look, number: int, now: datetime) -> Iterator[str]:
    certificate = look.certificates[number]
    if certificate.not_valid_after_utc <= now:
        yield "it has expired"
    if certificate.not_valid_before_utc > now:
        begin = certificate.not_valid_before_utc
        yield f"it is not valid before {begin:%Y-%m-%d %H:%M} UTC, and here it is {now:%Y-%m-%d %H:%M}"
    if ExtendedKeyUsageOID.SERVER_AUTH in _listed_uses(certificate) and not names(certificate):
        yield "it names no host, so clients refuse it as a server's"
    if number:
        return
    if look.key_problem:
        yield look.key_problem
    is_root = is_authority(certificate) and is_signed(certificate, certificate)
    if look.authorities and not is_root:
        yield from _problems_of_chain(look, now)


def _problems_of_chain(look: Look, now: datetime) -> Iterator[str]:
    """Follow the signatures of a file to an authority: each certificate may be signed by the next."""
    for certificate, following in zip(look.certificates, [*look.certificates[1:], None], strict=True):
        authority = next((one for one in look.authorities if is_signed(certificate, one)), None)
        if authority is not None:
            if authority.not_valid_after_utc <= now:
                yield f"its authority in {look.authority_path} has expired"
            return
        if following is None or not is_signed(certificate, following):
            break
    yield f"the authority in {look.authority_path} did not sign it"
