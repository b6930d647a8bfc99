"""Commands that make one write, which they cannot repeat."""

from __future__ import annotations

import pytest

from coord.cli.main import main
from coord.errors import no_leader
from tests.client.fake_node import FakeNode
from tests.client.threaded_fakes import listening


@pytest.mark.parametrize("words", [["put", "k", "v"], ["del", "k"]])
def test_a_write_is_sent_only_after_a_leader_has_answered_a_read(words: list[str]) -> None:
    node = FakeNode(refusals=[no_leader()])
    with listening(node) as (listener,):
        assert main([f"--endpoints={listener.endpoint}", "--command-timeout=60s", "--dial-timeout=60s", *words]) == 0
    first, again, write = (kind for kind, _ in node.frames)
    assert first == again != write
