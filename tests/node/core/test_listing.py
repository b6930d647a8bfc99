"""Where the log does not say how a peer URL was given, a node's flags do."""

from __future__ import annotations

import pytest

from coord.config.addresses import parse_cluster, parse_peer_urls
from coord.node.core.listing import Listing
from coord.protocol.entries import Member


@pytest.mark.parametrize(
    ("plain", "given", "listed"),
    [
        ("http://own:1", (), "https://Own:1"),
        ("http://other:1", (), "http://other:1"),
        ("http://unnamed:1", (), "https://unnamed:1"),
        ("http://own:1", ("http://own:1",), "http://own:1"),
    ],
)
def test_a_peer_url_is_listed_by_the_log_or_else_by_the_flags(plain: str, given: tuple[str, ...], listed: str) -> None:
    listing = Listing.of(parse_peer_urls("https://Own:1"), parse_cluster("a=https://Own:1,b=other:1"))
    wire = listing.to_wire(Member(1, "a", (plain,), (), given_urls=given))
    assert Member.from_wire(wire) == Member(1, "a", (listed,), ())
