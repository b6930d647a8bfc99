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
    """Return why a link is refused whose certificate has these names. A link without TLS has none.

    One of the names must be a host of the member's peer URLs. So the certificate of one member does not pass for
    another.
    """
    if names is None:
        return None
    # A member that is not known here may have been added lately, so its own word for its URLs counts. Without this
    # check, each client of the same CA could speak as such a member.
    member = members.get(hello.member) or Member(hello.member, hello.name, hello.peer_urls, ())
    hosts = _hosts(member)
    if any(is_certified(host, names) for host in hosts):
        return None
    return Refusal(
        RefusalCode.OTHER_NAME,
        f"its certificate is for {', '.join(sorted(names)) or 'nobody'}, and member {member.name or hex(member.id)} is "
        f"reached at {', '.join(hosts)}: give it a certificate for that host",
    )


def shared_wildcards(names: Collection[str], members: Collection[Member]) -> list[str]:
    """Return the wildcards among a certificate's names with which it passes for several members."""
    return [
        name
        for name in sorted(names)
        if name.startswith("*.") and sum(any(is_certified(host, [name]) for host in _hosts(one)) for one in members) > 1
    ]


def _hosts(member: Member) -> list[str]:
    return [urlsplit(url).hostname or "" for url in member.peer_urls]
