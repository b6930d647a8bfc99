"""Decides how many file descriptors this process opens, and for what.

Each client connection takes one. If clients could take the last one, there would be none for the log's next file, or
for links to other members.
"""

from __future__ import annotations

import resource
from typing import Final

from attrs import frozen

from coord.limits import DESCRIPTORS_OWN, HANDSHAKES_PENDING_MAX, PEER_LINKS_MAX

_BESIDES_CONNECTIONS: Final = DESCRIPTORS_OWN + PEER_LINKS_MAX + 2 * HANDSHAKES_PENDING_MAX


@frozen
class DescriptorShares:
    """How many of each may be open at a time. The rest of `limit` is for files and for links to other members."""

    limit: int
    peer_links: int
    handshakes: int
    connections: int


def shares_of(limit: int, connections_max: int) -> DescriptorShares:
    """Return how `limit` descriptors are shared out. If there are few, the node keeps half for itself."""
    left = limit - min(DESCRIPTORS_OWN, limit // 2)
    peer_links = min(PEER_LINKS_MAX, left // 4)
    handshakes = min(HANDSHAKES_PENDING_MAX, (left - peer_links) // 8)
    # Twice, because operators get up to as many connections beyond the limit.
    return DescriptorShares(limit, peer_links, handshakes, min(connections_max, left - peer_links - 2 * handshakes))


def raise_descriptor_limit(connections_max: int) -> DescriptorShares:
    """Raise this process's limit to what a node can use, as far as allowed, and share it out."""
    usable = _BESIDES_CONNECTIONS + connections_max
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return shares_of(usable, connections_max)
    wanted = max(soft, usable if hard == resource.RLIM_INFINITY else min(usable, hard))
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    except (OSError, ValueError):
        # The system allows fewer than this limit says. The node has to do with what there is.
        wanted = soft
    return shares_of(wanted, connections_max)
