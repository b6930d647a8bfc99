"""File descriptors are divided so that no part of a server can use up those of another."""

from __future__ import annotations

import resource
import subprocess
import sys

import pytest

from coord.limits import CONNECTIONS_MAX, DESCRIPTORS_OWN, HANDSHAKES_PENDING_MAX, PEER_LINKS_MAX
from coord.server.descriptors import shares_of


@pytest.mark.parametrize("limit", [64, 100, 256, 1024, 4096, 20_000, 2**20])
def test_some_descriptors_are_reserved_for_the_node(limit: int) -> None:
    shares = shares_of(limit, CONNECTIONS_MAX)
    taken = shares.connections + 2 * shares.handshakes + shares.peer_links
    assert limit - taken >= min(DESCRIPTORS_OWN // 2, limit // 3)
    assert shares.connections >= limit // 5 or shares.connections == CONNECTIONS_MAX
    assert min(shares.handshakes, shares.peer_links) > 0
    if limit >= 20_000:
        assert (shares.peer_links, shares.handshakes) == (PEER_LINKS_MAX, HANDSHAKES_PENDING_MAX)


def test_a_low_soft_limit_is_raised() -> None:
    """A shell's soft limit is 1024, and its hard limit is far higher."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    script = (
        "import resource\n"
        f"resource.setrlimit(resource.RLIMIT_NOFILE, (64, {hard}))\n"
        "from coord.server.descriptors import raise_descriptor_limit\n"
        "print(raise_descriptor_limit(20_000).limit, resource.getrlimit(resource.RLIMIT_NOFILE)[0])\n"
    )
    output = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout.split()
    assert output[0] == output[1]
    assert int(output[0]) >= min(hard, 20_000)
