"""Computes when a client certificate expires, and when clients and nodes should start to warn. It does no I/O.

The dates are read with `der.py`, because a client must run without `cryptography`.
"""

from __future__ import annotations

from datetime import datetime
from typing import Final

from attrs import frozen

from coord.transport.tls.der import SEQUENCE, items

DAY_S: Final = 86_400.0
WARN_S: Final = 90 * DAY_S
_LIFETIME_DIVISOR: Final = 4
"""Warn at most during the last quarter of a certificate's lifetime, unless coord's own CA issued it. Tools that issue
short-lived certificates usually renew them when a third is left, so they never trigger the warning."""
_OWN_CA: Final = b"coord CA "
"""Identifies coord's own CA in a certificate's issuer. Certificates from `coord cert client` are renewed only by hand,
so they always get the full warning period."""
_UTC_TIME: Final = 0x17


@frozen
class Expiry:
    """When a certificate expires, and when warnings about that begin. Both times are in seconds since 1970."""

    expires_at: float
    warn_at: float

    def days_left(self, now: float) -> int:
        """Return the whole days until the expiry, or 0 after it."""
        return max(int((self.expires_at - now) / DAY_S), 0)

    def describe(self, now: float) -> str:
        """Return a phrase such as "expires in 12 days" or "has expired", for a message about the certificate."""
        if now > self.expires_at:
            return "has expired"
        days = self.days_left(now)
        return f"expires in {days} days" if days > 1 else f"expires in {int((self.expires_at - now) / 3600)} h"


def expiry_of(certificate: bytes) -> Expiry | None:
    """Return the expiry of a certificate in DER, or None if it is no certificate."""
    try:
        signed = next(items(next(items(certificate))[1]))[1]
        # RFC 5280 §4.1: the first three SEQUENCEs are the signature algorithm, the issuer and the validity period.
        _, issuer, validity, *_ = (content for tag, content in items(signed) if tag == SEQUENCE)
        start, end = (_seconds(tag, text.decode()) for tag, text in items(validity))
    except ValueError, IndexError, StopIteration:
        return None
    return Expiry(end, end - (WARN_S if _OWN_CA in issuer else min(WARN_S, (end - start) / _LIFETIME_DIVISOR)))


def _seconds(tag: int, text: str) -> float:
    if tag == _UTC_TIME:
        text = ("19" if text >= "50" else "20") + text
    return datetime.fromisoformat(f"{text[:8]}T{text[8:]}").timestamp()
