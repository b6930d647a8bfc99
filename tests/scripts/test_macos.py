"""coord uses no name of the standard library that macOS lacks."""

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.slow
def test_mypy_finds_each_name_on_macos():
    command = sys.executable, "-m", "mypy", "--config-file", "scripts/mypy-macos.ini"
    ended = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
