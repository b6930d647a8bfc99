"""The file in which a setup command saves its progress."""

import json
from pathlib import Path

from coord.hosts.setup.progress import Progress, read_progress


def test_the_join_secret_keeps_its_stored_name(tmp_path: Path) -> None:
    progress = Progress("join", join_secret="abc")
    progress.save(path := tmp_path / "setup.json")
    stored = json.loads(path.read_text())
    assert list(stored) == ["command", "stage", "token_sha256", "claim", "record", "lost"]
    assert stored["claim"] == "abc"
    assert read_progress(path) == progress
