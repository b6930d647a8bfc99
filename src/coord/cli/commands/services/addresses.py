"""Finds the host and the port in an instance's address, which is free text. Pure."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address, ip_address
from urllib.parse import urlsplit


def ip_of(host: str | bytes) -> IPv4Address | IPv6Address | None:
    """Parse an IP address from text or packed bytes, dropping any IPv6 zone. Return None if it is not an address."""
    try:
        return ip_address(ip_address(host).packed)
    except ValueError:
        return None


def split_address(address: str) -> tuple[str, int]:
    """Return the host and the port of `host`, `host:port` or a URL.

    An http or https URL without a port gets its default port. Otherwise a missing host is empty, and a missing port is
    0.
    """
    if ip_of(address) is not None:
        return address, 0
    try:
        url = urlsplit(address if "://" in address else f"//{address}")
        return url.hostname or "", url.port or {"http": 80, "https": 443}.get(url.scheme, 0)
    except ValueError:
        return "", 0
