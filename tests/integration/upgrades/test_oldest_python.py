"""Programs on Python 3.11 cannot install today's client. They keep that of 2.0, which must work with today's nodes."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from scripts.needs import CONDA_PREFIXES, DOWNLOAD, search_path
from tests.integration.processes import ProcessCluster
from tests.integration.releases import EARLIER, Release, extract

pytestmark = pytest.mark.slow
PYTHON = "python3.11"
ON_ASYNCIO = """
import asyncio, sys, coord

async def main():
    async with coord.connect(sys.argv[1], timeout=60) as client, client.lock("lock", wait=60):
        await client.put("by", f"{coord.__version__} on {sys.version_info[:2]}".encode())

asyncio.run(main())
"""


def oldest_python() -> Path:
    """Return a Python 3.11 of this machine, or else install conda-forge's."""
    # The first on the PATH may be a shim of pyenv, which fails unless its version is selected.
    for path in (Path(folder, PYTHON) for folder in search_path().split(os.pathsep)):
        if path.is_file() and subprocess.run([path, "-V"], capture_output=True, check=False).returncode == 0:
            return path
    create = "micromamba", "create", "--quiet", "--yes", "--override-channels", "--channel=conda-forge"
    subprocess.run([DOWNLOAD, *create, f"--prefix={CONDA_PREFIXES / PYTHON}", "python=3.11"], check=True)
    return CONDA_PREFIXES / PYTHON / "bin" / PYTHON


@pytest.fixture
def kept(tmp_path: Path) -> Release:
    """Release 2.0, as pip installs it on Python 3.11."""
    source, prefix = tmp_path / "source", tmp_path / "venv"
    extract(EARLIER["2.0"], source, "LICENSE", "README.md", "configs", "pyproject.toml", "src")
    subprocess.run([oldest_python(), "-m", "venv", "--without-pip", prefix], check=True)
    pip = sys.executable, "-m", "pip", "--disable-pip-version-check", "--python", prefix
    subprocess.run([DOWNLOAD, *pip, "install", "--quiet", "--no-compile", source], check=True)
    return Release("2.0", ("env", "-u", "PYTHONPATH", "-u", "PYTHONDONTWRITEBYTECODE"), str(prefix / "bin/python"))


def test_the_client_of_2_0_works_on_python_3_11(kept: Release, cluster: ProcessCluster) -> None:
    """Its three kinds of client and its command work, and a lock and a watch outlast the leader."""
    kept.run_program("once", cluster.endpoints)
    with kept.living(cluster.endpoints):
        cluster[cluster.leader()].kill()
        kept.run("-c", ON_ASYNCIO, cluster.endpoints)
    assert kept.command("get", "by", "--print-value-only", f"--endpoints={cluster.endpoints}") == "2.0.0 on (3, 11)\n"
