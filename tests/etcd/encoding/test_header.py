"""The header that every answer to an etcd client has."""

from __future__ import annotations

from coord.etcd.encoding.protobuf import ProtobufEncoding
from tests.server.fake_node import FakeNode


def test_a_header_has_the_current_state_of_the_node_though_the_client_is_idle() -> None:
    """A client that only watches must also see a new term, because clients leave a member whose term is outdated."""
    node = FakeNode()
    encoding = ProtobufEncoding(node)
    assert encoding.read("ResponseHeader", encoding.header(5)) == [0xC0FFEE, 7, 5, 3]
    node.raft_term = 4
    assert encoding.read("ResponseHeader", encoding.header(0)) == [0xC0FFEE, 7, 0, 4]
