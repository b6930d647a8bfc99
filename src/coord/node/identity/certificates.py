"""Checks that a peer's TLS certificate names the host of the member that it claims to be. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from urllib.parse import urlsplit

from coord.config.addresses import is_certified
from coord.protocol.entries import Member
from coord.protocol.peer.hello import Hello, Refusal, RefusalCode


def check_certificate_names(
    names: Collection[str] | None, hello: Hello, members: Mapping[int, Member]
) -> Refusal | None:
    """Return a refusal if the `names` in a peer's certificate do not fit the member that it claims to be, else None.

    One of the names must match a host in that member's peer URLs, so that one member's certificate cannot be used to
    impersonate another. `names` is None for a link without TLS, which is not checked.
    """
    if names is None:
        return None
    # A member that is unknown here may have been added recently, so check against the peer URLs in its own hello. If
    # such members were not checked at all, any client with a certificate from the same CA could pose as one.
    member = members.get(hello.member) or Member(hello.member, hello.name, hello.peer_urls, ())
    hosts = _hosts(member)
    if any(is_certified(host, names) for host in hosts):
        return None
    # Keep the word "certificate": `coord explain` classifies this refusal by it (`explain/uncoded_reasons.py`).
    return Refusal(
        RefusalCode.OTHER_NAME,
        f"the peer's certificate is for {', '.join(sorted(names)) or 'no host'}, but the peer URLs of member "
        f"{member.name or hex(member.id)} use {', '.join(hosts)}: give that member a certificate for that host",
    )


def shared_wildcards(names: Collection[str], members: Collection[Member]) -> list[str]:
    """Return the wildcard names of a certificate that match the peer hosts of more than one member."""
    return [
        name
        for name in sorted(names)
        if name.startswith("*.") and sum(any(is_certified(host, [name]) for host in _hosts(one)) for one in members) > 1
    ]


def _hosts(member: Member) -> list[str]:
    return [urlsplit(url).hostname or "" for url in member.peer_urls]
