"""The bench of the archive runs to its end, and restores what was written."""

from __future__ import annotations

import pytest

from tests.bench.programs import run


@pytest.mark.nightly
@pytest.mark.slow
def test_the_archive_is_measured_and_replayed() -> None:
    done = run("archive", "--pairs=1", "--seconds=0.5", "--conns=3", "--clients=6")
    *_, cost, size, replayed = done.stdout.splitlines()
    assert cost.startswith("rate × ")
    assert int(size.split()[0]) > 256, "the value alone has as many bytes"
    assert "puts replayed in" in replayed
