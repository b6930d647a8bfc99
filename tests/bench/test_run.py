"""`make bench` starts each benchmark by its name."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

from tests.bench.programs import BENCH, run

SPAWNING = """
import multiprocessing, sys
from shared import STATUS

def child(*words):
    print(*words)

if __name__ == "__main__":
    process = multiprocessing.get_context("spawn").Process(target=child, args=sys.argv[1:])
    process.start()
    process.join()
    sys.exit(STATUS)
"""


def test_a_benchmark_in_a_folder_gets_its_arguments_and_can_spawn_itself(tmp_path: Path) -> None:
    runner = shutil.copy(BENCH / "run.py", tmp_path)
    (tmp_path / "shared.py").write_text("STATUS = 3")
    (tmp_path / "failures").mkdir()
    (tmp_path / "failures" / "spawning.py").write_text(SPAWNING)
    assert run(str(runner), "spawning", "--rows", "lock", statuses=(3,)).stdout == "--rows lock\n"


def test_an_unknown_name_gets_the_names_of_the_readme() -> None:
    offered = run("nothing", statuses=(1,)).stderr.partition("The names are")[2]
    table = (BENCH / "README.md").read_text(encoding="utf-8").partition("\n## ")[0]
    cells = " ".join(line.split("|")[2] for line in table.splitlines() if line.startswith("|"))
    helpers = {"record", "clientload", "coordload", "zkload"}
    assert set(re.findall(r"\w+", offered)) - helpers == set(re.findall(r"`([a-z]\w+)`", cells))
