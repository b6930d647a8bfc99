"""The order in which consensus handles its waiting input."""

from __future__ import annotations

import pytest

from coord.node.node import Node
from coord.raft.core import Raft
from coord.testing.sim.node import SimHost
from tests.node.conftest import play


def test_after_a_stall_all_messages_come_before_a_single_tick(monkeypatch: pytest.MonkeyPatch) -> None:
    """S11: a message may show that the leader is alive. Ticks for the missed time would start an election first."""

    async def scenario(host: SimHost, node: Node) -> None:
        steps: list[str] = []
        with monkeypatch.context() as patched:
            patched.setattr(Raft, "tick", lambda raft: steps.append("tick"))
            node.consensus.enqueue(steps.append, "a message")
            for _ in range(3):
                node.consensus.tick()
            node.consensus.enqueue(steps.append, "another")
            node.consensus.turn()
        assert steps == ["a message", "another", "tick"]

    play(scenario)
