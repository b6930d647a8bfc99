"""Members as clients see them: with their peer URLs as they were given. Pure.

Members know each other by the plain form, so that turning TLS on or off changes no identity. But tools such as kubeadm
look a member up by the URL that they gave.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from attrs import evolve, field, frozen

from coord.config.addresses import Url
from coord.protocol.entries import Member


@frozen
class Listing:
    """The log has the given URLs only of members that were added or updated. For the others, a node asks its flags."""

    given: Mapping[str, str] = field(factory=dict)
    """The peer URLs in this node's flags, by their plain form."""
    scheme: str = "http"
    """That of its own peer URL, for a member that the flags do not name."""

    @staticmethod
    def of(own: Iterable[Url], initial_cluster: Iterable[tuple[str, Iterable[Url]]]) -> Listing:
        """Return the listing of a node with these flags."""
        own_urls = {str(url.plain): url.given or str(url) for url in own}
        others = {str(url.plain): url.given or str(url) for _, urls in initial_cluster for url in urls}
        is_tls = any(url.startswith("https:") for url in own_urls.values())
        return Listing(own_urls | others, "https" if is_tls else "http")

    def to_wire(self, member: Member) -> list[Any]:
        """Return coord.cddl's `member`, as results have it."""
        urls = member.given_urls or tuple(
            self.given.get(url) or self.scheme + url.removeprefix("http") for url in member.peer_urls
        )
        return evolve(member, peer_urls=urls, given_urls=()).to_wire()
