"""The examples of the concepts run in order on `coord dev`, and print what the page shows."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from tests.docs.test_examples import examples
from tests.docs.test_tutorial import Terminal
from tests.integration.test_dev import Terminal as DevCluster


@pytest.mark.slow
@pytest.mark.nightly
def test_each_example_prints_what_the_page_shows(tmp_path: Path) -> None:
    steps = zip(examples("sh", "docs/concepts.md"), examples("text", "docs/concepts.md"), strict=True)
    with closing(DevCluster(tmp_path)) as cluster, closing(Terminal(tmp_path, cluster.endpoints)) as terminal:
        cluster.wait_for("3 nodes serve")
        for (_, commands), (_, shown) in steps:
            # The braces make one command of several lines, so that bash prompts only once.
            terminal.type(f"{{ {commands}}}\n")
            terminal.expect(shown)
            if commands.startswith("coord watch"):
                terminal.press("Ctrl-C")
