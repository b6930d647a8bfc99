"""What a dialer counts for the metrics."""

from __future__ import annotations

from typing import Any

from coord.node.peers.replicator import Replicator


def test_a_message_to_a_member_without_a_link_counts_as_a_failure() -> None:
    """etcd's alert for members that are down reads this."""
    anything: Any = None
    dialer = Replicator(2, (), "n2", anything)
    dialer.post(anything)
    dialer.flush()
    assert (dialer.dropped_messages, dialer.sent_bytes) == (1, 0)
