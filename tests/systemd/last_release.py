"""Upgrades the last release's package to today's and goes back, with the real dpkg and a running node.

This needs no systemd, so it runs outside the virtual machine, in a directory that dpkg takes for the root.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from scripts.needs import DOWNLOAD
from scripts.release import free_port
from tests.integration.releases import LAST

from .image import BUILD, ROOT, run

_BUILD_PACKAGE = """import pathlib, scripts.debian_package
here = pathlib.Path.cwd()
scripts.debian_package.build(next(here.glob("*.whl")), here / "package", is_trial=False)"""


def last_package() -> Path:
    """Return the package that the last release's own scripts build. It is kept from run to run."""
    source = BUILD / LAST
    if not any(source.glob("package/*.deb")):
        run("rm", "-rf", source)
        source.mkdir(parents=True)
        run("sh", "-ec", 'git -C "$1" archive "$2" | tar -x -C "$3"', "sh", ROOT, LAST, source)
        run(DOWNLOAD, sys.executable, "-m", "build", "--quiet", "--wheel", "--outdir", source, source)
        run("env", "-C", source, sys.executable, "-c", _BUILD_PACKAGE)
    (package,) = source.glob("package/*.deb")
    return package


def dpkg(root: Path, *words: str | Path) -> None:
    # What the packages depend on is installed on this system, and not below `root`.
    flags = f"--root={root}", f"--log={root}/dpkg.log", "--force-script-chrootless", "--force-depends"
    run("sh", "-c", 'exec dpkg "$@" 2>&1', "sh", *flags, *words)


def coord(root: Path, port: int, *words: str | Path) -> str:
    return run(root / "usr/bin/coord", *words, f"--endpoints=127.0.0.1:{port}", "--command-timeout=60s")


@contextmanager
def running_node(root: Path, port: int) -> Iterator[int]:
    """Run a node of the installed package, and yield its process id."""
    client, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}"
    flags = f"--data-dir={root}/data", f"--listen-client-urls={client}", f"--listen-peer-urls={peer}"
    log = root / "node.log"
    with (
        log.open("w") as output,
        subprocess.Popen([root / "usr/bin/coord", "serve", *flags], env={}, stdout=output, stderr=output) as node,
    ):
        try:
            while "client.listener.opened" not in log.read_text():
                assert node.poll() is None, log.read_text()
                time.sleep(0.2)
            yield node.pid
        finally:
            node.terminate()
    assert node.returncode == 0, log.read_text()


def files_of(directory: Path) -> dict[Path, int]:
    return {path: path.lstat().st_ino for path in directory.rglob("*")}


def version_of(package: Path) -> str:
    return run("dpkg-deb", "--field", package, "Version").partition("+")[0].partition("~")[0]


def upgrade_and_go_back(today: Path) -> None:
    last, port = last_package(), free_port()
    with TemporaryDirectory() as name:
        root = Path(name)
        (root / "var/lib/dpkg").mkdir(parents=True)
        dpkg(root, "--install", last)
        for number, (old, new) in enumerate([(last, today), (today, last), (last, today)]):
            copy = (root / "usr/lib/coord/current").resolve()
            with running_node(root, port) as pid:
                files = files_of(copy)
                dpkg(root, "--install", new)
                assert f"coord version: {version_of(new)}\n" in run(root / "usr/bin/coord", "--version")
                assert f", {version_of(old)}, " in coord(root, port, "endpoint", "status")
                assert files_of(copy) == files, "the running node has lost files"
                mapped = [line for line in Path(f"/proc/{pid}/maps").read_text().splitlines() if "/lib/coord/" in line]
                assert mapped, "the node runs from somewhere else"
                assert all(f"{copy}{os.sep}" in line and "(deleted)" not in line for line in mapped), mapped
                coord(root, port, "put", f"step/{number}", "done")
                assert coord(root, port, "get", "--prefix", "step/").count("done") == number + 1
                coord(root, port, "snapshot", "save", root / f"{number}.snapshot")
        dpkg(root, "--purge", "coord")
        assert not (root / "usr/lib/coord").exists()
