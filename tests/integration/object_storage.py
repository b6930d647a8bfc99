"""The tests' object storage, which `bench/harness/seaweedfs.py` runs."""

from __future__ import annotations

import urllib.request
from contextlib import AbstractContextManager
from pathlib import Path

from bench.harness.seaweedfs import BUCKET, running
from bench.launcher import free_port
from scripts import needs


def unfinished_uploads(port: int) -> str:
    """Return the list of the uploads whose parts the storage still keeps. The library cannot ask for that."""
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/{BUCKET}?uploads", timeout=30) as answer:
        return str(answer.read().decode())


def object_storage(directory: Path) -> AbstractContextManager[int]:
    """Run a server with one empty bucket in a `with` block, which gets its port."""
    weed = needs.find("weed")
    assert weed, "needs SeaweedFS: 'python3 -m scripts.checks test-processes' installs it"
    return running(weed, directory, free_port)
