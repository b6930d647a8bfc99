"""What a real node has loaded after its work. It keeps each module in memory for good."""

from __future__ import annotations

import sys
from pathlib import Path
from urllib.request import urlopen

import pytest

import coord
from bench.launcher import Server, until

NOTING_IMPORTS = """
import runpy, sys

class Finder:
    file = open(sys.argv.pop(1), "w", buffering=1)

    def find_spec(self, name, path=None, target=None):
        print(name, file=self.file)

sys.meta_path.insert(0, Finder())
runpy.run_module("coord", run_name="__main__")
"""


@pytest.mark.slow
def test_a_node_that_has_counted_queues_and_jobs_has_loaded_no_recipe(tmp_path: Path) -> None:
    imports = tmp_path / "imports"
    with Server(tmp_path, program=(sys.executable, "-c", NOTING_IMPORTS, str(imports), "serve")) as node:
        with coord.connect_sync(node.endpoint, timeout=60) as client, client.session() as session:
            client.queue("mail").put(b"")
            session.once("report", lambda run: None, every=3600)

        def has_counted() -> bool:
            with urlopen(f"http://{node.endpoint}/metrics") as page:
                lines = page.read().decode().splitlines()
            return {'coord_queue_items{state="waiting"} 1', "coord_jobs 1", "coord_jobs_failing 0"} <= set(lines)

        until(has_counted, 60, each_s=0.2)
    loaded = imports.read_text().split()
    assert "coord.client.work_keys.queue_counts" in loaded
    assert not [name for name in loaded if name.startswith("coord.client.recipes")]
