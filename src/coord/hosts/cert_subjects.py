"""Parses the subject of a certificate (name and hosts) and its validity in days. Pure.

This module is outside `certs/` because the help text of `coord cert` must work without `cryptography` installed. All
functions raise `CommandError` for invalid input.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final
from urllib.parse import urlsplit

from coord.command_base.errors import CommandError, bad_arguments
from coord.text.quoting import quote

Host = str | IPv4Address | IPv6Address

LOOPBACK_HOSTS: Final[tuple[Host, ...]] = ("localhost", IPv4Address("127.0.0.1"), IPv6Address("::1"))
"""Added to every node's certificate, so that commands on the node's own machine can connect over loopback."""

CA_DAYS: Final = 3650
CERTIFICATE_DAYS: Final = 730
"""The default validity of a node or client certificate. Programs on macOS accept at most 825 days."""

_DAYS_MAX: Final = 36500
_NAME_MAX: Final = 64
"""X.509's limit for a common name. The standard counts characters, but `cryptography` counts bytes of UTF-8."""
_HOST_MAX: Final = 253
_LABEL: Final = r"(?!-)[A-Za-z0-9_-]{1,63}(?<!-)"
_HOST_NAME: Final = re.compile(rf"(\*\.)?({_LABEL}\.)*(?![0-9]+\Z){_LABEL}")
_WITH_PORT: Final = re.compile(r"(\[.+\]|[^:]+):[0-9]+")


def read_hosts(words: Sequence[str]) -> list[Host]:
    """Return the hosts for a node's certificate: `words` plus loopback.

    The first word must also suit as a file name.
    """
    hosts = [read_host(word) for word in words]
    if words[0].startswith("*"):
        raise bad_arguments(
            f"the first name is also used as the file name, so it cannot be the wildcard {quote(words[0])}",
            hint="put a plain name before it, such as n1",
        )
    _check_name(words[0])
    return [*hosts, *LOOPBACK_HOSTS]


def read_cluster(words: Sequence[str]) -> dict[str, list[Host]]:
    """Return the hosts of each node, from text such as `n1=10.0.0.5,n2=https://10.0.0.6:7380`."""
    nodes: dict[str, list[str]] = {}
    for item in ",".join(words).split(","):
        name, _, place = item.strip().partition("=")
        if not name or not place:
            text = (
                f"{quote(item)} does not have the form NAME=HOST"
                if item
                else "coord cert cluster needs NAME=HOST for each node"
            )
            raise bad_arguments(text, hint="for example: coord cert cluster n1=10.0.0.5,n2=10.0.0.6,n3=10.0.0.7")
        nodes.setdefault(name, [name]).append(_host_of_url(place) if "://" in place else place)
    return {name: read_hosts(hosts) for name, hosts in nodes.items()}


def read_client(words: Sequence[str]) -> str:
    """Validate and return the single client name in `words`, which is also used to name the certificate's files."""
    if len(words) != 1:
        text = f"one name, but got {' '.join(words)}" if words else "a name"
        raise bad_arguments(f"coord cert client needs {text}", hint="for example: coord cert client alice")
    name = words[0]
    if not name.strip() or not name.isprintable() or "/" in name or name.startswith("."):
        raise bad_arguments(
            f"the client name {quote(name)} cannot be used as a file name",
            hint="use a printable name that contains no '/' and does not start with '.'",
        )
    _check_name(name)
    return name


def read_days(days: int) -> int:
    """Return `days`, after checking that it is an acceptable validity period for a certificate."""
    if not 1 <= days <= _DAYS_MAX:
        raise bad_arguments(f"--days must be between 1 and {_DAYS_MAX}, but is {days}")
    return days


def _check_name(name: str) -> None:
    if (size := len(name.encode())) > _NAME_MAX:
        text = f"{quote(name)} has {size} bytes in UTF-8, but a certificate's name may have at most {_NAME_MAX}"
        raise bad_arguments(text, hint="choose a shorter name; a node's long host name can follow that name")
    if name.lower() == "ca":
        raise bad_arguments(f"the name {name} is reserved for the CA's files", hint="choose another name")


def read_host(word: str) -> Host:
    """Parse a host name or an IP address for use in a certificate."""
    if "://" in word:
        raise bad_arguments(
            f"{quote(word)} is a URL, but a host name or an IP address is expected",
            hint=f"give only its host: {_host_of_url(word)}",
        )
    if _WITH_PORT.fullmatch(word):
        raise bad_arguments(
            f"{quote(word)} must not include a port", hint=f"give only the host: {word.rpartition(':')[0]}"
        )
    try:
        address = ip_address(word[1:-1] if word.startswith("[") and word.endswith("]") else word)
    except ValueError:
        return _read_host_name(word)
    if address.is_unspecified:
        raise bad_arguments(
            f"{word} is a wildcard address, which clients cannot connect to",
            hint="it is only for listening; specify the address at which clients and other nodes reach this node",
        )
    if isinstance(address, IPv6Address) and address.scope_id:
        raise _no_host(word)
    return address


def _read_host_name(word: str) -> str:
    try:
        # Use the IDNA form without a trailing dot, which is what TLS clients look for in a certificate.
        name = word.removesuffix(".").encode("idna").decode()
    except UnicodeError:
        raise _no_host(word) from None
    if not _HOST_NAME.fullmatch(name) or len(name) > _HOST_MAX:
        raise _no_host(word)
    if name.startswith("*.") and name.count(".") == 1:
        text = f"TLS clients do not accept the wildcard {word}: the domain after '*.' must contain a dot"
        raise bad_arguments(text, hint=f"for example: {word}.example")
    return name


def _no_host(word: str) -> CommandError:
    return bad_arguments(f"{quote(word)} is neither a host name nor an IP address")


def _host_of_url(url: str) -> str:
    try:
        host = urlsplit(url).hostname
    except ValueError:
        host = None
    if not host:
        raise bad_arguments(f"{quote(url)} is a URL without a host")
    return host
