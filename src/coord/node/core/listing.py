"""Formats members for clients, with their peer URLs spelled as the operator gave them. Pure.

Internally, members identify each other by a normalized `http://` form of the URL, so that turning TLS on or off changes
no identity. But tools such as kubeadm look a member up by the exact URL that they configured.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from attrs import evolve, field, frozen

from coord.config.addresses import Url
from coord.protocol.entries import Member


@frozen
class Listing:
    """Finds the original spelling of members' peer URLs.

    The Raft log stores that spelling only for members that were added or updated. For the other members, it comes from
    this node's command-line flags.
    """

    given: Mapping[str, str] = field(factory=dict)
    """Maps the normalized form of each peer URL in this node's flags to its original spelling."""
    scheme: str = "http"
    """The scheme of this node's own peer URL. It is assumed for members that the flags do not mention."""

    @staticmethod
    def of(own: Iterable[Url], initial_cluster: Iterable[tuple[str, Iterable[Url]]]) -> Listing:
        """Build a `Listing` from this node's own peer URLs and its `--initial-cluster` flag."""
        own_urls = {str(url.plain): url.given or str(url) for url in own}
        others = {str(url.plain): url.given or str(url) for _, urls in initial_cluster for url in urls}
        is_tls = any(url.startswith("https:") for url in own_urls.values())
        return Listing(own_urls | others, "https" if is_tls else "http")

    def to_wire(self, member: Member) -> list[Any]:
        """Return a member in the form in which clients receive it (`member` in coord.cddl)."""
        urls = member.given_urls or tuple(
            self.given.get(url) or self.scheme + url.removeprefix("http") for url in member.peer_urls
        )
        return evolve(member, peer_urls=urls, given_urls=())._to_wire()
