"""Prints the Python that `make bench` runs coord with: an optimised 3.13 if there is one, else this one.

Distributions, python.org and conda-forge build Python with PGO, and pyenv does not. Without it, coord needs up to a
third more CPU time than its users see. The chosen Python gets an environment of its own in `build/bench/`.
The version is the one that docs/operations.md recommends for nodes.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[1]
CONDA_PREFIX = ROOT / "build" / "python3.13"
ENVIRONMENT = ROOT / "build" / "bench"
_DESCRIBE = """
import platform, sysconfig
is_optimised = "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "")
print(f"Python {platform.python_version()} {'with' if is_optimised else 'without'} PGO")
"""


def describe(python: str | Path) -> str:
    """Return a Python's version and whether it is optimised, or an empty string if it does not run."""
    try:
        return subprocess.run([python, "-c", _DESCRIBE], capture_output=True, text=True, check=True).stdout.strip()
    except OSError, subprocess.CalledProcessError:
        return ""


def find_optimised(directories: list[Path]) -> Path | None:
    """Return the first `python3.13` in these directories that was built with PGO."""
    candidates = (directory / "python3.13" for directory in directories)
    return next((python for python in candidates if describe(python).endswith("with PGO")), None)


def main() -> None:
    python = find_optimised([CONDA_PREFIX / "bin", *map(Path, os.get_exec_path())])
    if python is None:
        get_one = f"micromamba create -p {CONDA_PREFIX} -c conda-forge python=3.13"
        print(
            f"No optimised Python 3.13 was found, so {describe(sys.executable)} runs coord. Get one by", file=sys.stderr
        )
        print(f"    {get_one}", file=sys.stderr)
        print(sys.executable)
        return
    subprocess.run([python, "-m", "venv", "--clear", ENVIRONMENT], check=True)
    python = ENVIRONMENT / "bin" / "python"
    install = [str(python), "-m", "pip", "install", "--quiet", "--editable", f"{ROOT}[dns]"]
    subprocess.run(install, stdout=sys.stderr, check=True)
    print(python)


if __name__ == "__main__":
    main()
