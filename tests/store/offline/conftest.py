from __future__ import annotations

from functools import partial

import pytest

from coord.wal.recovery import recover
from tests.store.offline.directories import SEGMENT_BYTES


@pytest.fixture(autouse=True)
def small_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let restore and recovery make small log segments. To fill and read 64 MiB would take most of a test's time."""
    for name in ("restore.recover", "recover.recover_log"):
        monkeypatch.setattr(f"coord.store.offline.{name}", partial(recover, segment_bytes=SEGMENT_BYTES))
