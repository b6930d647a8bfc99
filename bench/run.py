"""Runs a benchmark by its name, for `make bench NAME=leaks ARGS=--help`.

Python puts only a script's own folder on its path, so one in a subfolder would not find `harness/` by itself.
"""

from __future__ import annotations

import runpy
import sys
from pathlib import Path

FOLDERS = ("", "failures", "features", "loads", "protocols", "security")


def main() -> None:
    programs = {
        path.stem: f"{folder}.{path.stem}".lstrip(".")
        for folder in FOLDERS
        for path in (Path(__file__).parent / folder).glob("*.py")
        if '__name__ == "__main__"' in path.read_text(encoding="utf-8") and path.stem != "run"
    }
    if len(sys.argv) < 2 or sys.argv[1] not in programs:
        sys.exit(f"usage: make bench NAME=… ARGS=…\nThe names are {', '.join(sorted(programs))}.")
    runpy.run_module(programs[sys.argv.pop(1)], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
