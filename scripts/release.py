"""`make release`: builds the files of a release into `dist/`, and runs the README's first commands from each."""

from __future__ import annotations

import argparse
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from coord import __version__
from coord.cli.commands.nodes.dev.cluster import PORT_STEP
from scripts import debian_package
from scripts.needs import DOWNLOAD, ROOT

DIST: Final = ROOT / "dist"
_TIMEOUT_S: Final = 60
_PACKAGE_MIB_MAX: Final = 130
_OF_EACH_HOST: Final = frozenset({"ca-certificates", "libc6", "libgcc-s1", "tzdata"})
"""All that the Debian package may depend on: no Python, no compiler, and no library that only some systems have."""
_FETCH_PAGE: Final = "import sys, urllib.request as r; r.build_opener(r.ProxyHandler({})).open(sys.argv[1]).close()"


def objection(changelog: str, version: str) -> str:
    """Return why this changelog is not that of the release, or an empty text."""
    heading = next((line for line in changelog.splitlines() if line.startswith("## ")), "")
    if re.fullmatch(rf"## {re.escape(version)} — \d{{4}}-\d\d-\d\d", heading):
        return ""
    return f"CHANGELOG.md begins with '{heading}': make that '## {version} — YYYY-MM-DD', or try it with TRIAL=1"


def first_steps(readme: str) -> tuple[str, str]:
    """Return the README's first commands for a running cluster, and its first program."""
    commands = re.search(r"^export COORD_ENDPOINTS=.*\n(?:(?:\.venv/bin/)?coord .*\n)+", readme, re.MULTILINE)
    program = re.search(r"^```python\n(.*?)^```", readme, re.MULTILINE | re.DOTALL)
    if not commands or not program:
        sys.exit("README.md needs 'export COORD_ENDPOINTS=…' with commands below it, and a Python program")
    return commands[0].replace(".venv/bin/", ""), program[1]


def free_port() -> int:
    """Return a port for `coord dev`. The nodes' ports must lie below those that outgoing connections take."""
    for port in range(8000, 9000, 10):
        with ExitStack() as probes, suppress(OSError):
            for node in range(3):
                for above in range(3):
                    probes.enter_context(socket.socket()).bind(("127.0.0.1", port + node * PORT_STEP + above))
            return port
    sys.exit("no port from 8000 to 9000 is free for a cluster")


@contextmanager
def _cluster(port: int, home: Path, environ: dict[str, str]) -> Iterator[None]:
    log = home / "dev.log"
    command = ("coord", "dev", f"--port={port}")
    with (
        log.open("w") as output,
        subprocess.Popen(command, cwd=home, env=environ, stdin=subprocess.DEVNULL, stdout=output, stderr=output) as dev,
    ):
        try:
            deadline = time.monotonic() + _TIMEOUT_S
            while "3 nodes serve" not in log.read_text(encoding="utf-8", errors="replace"):
                if dev.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"{log.read_text(encoding='utf-8', errors='replace')}\n'coord dev' has not started")
                time.sleep(0.2)
            yield
        finally:
            dev.terminate()


def try_out(prefix: Path, home: Path) -> None:
    """Follow the README with the coord at `prefix`, in an environment that knows nothing of the checkout."""
    commands, program = first_steps((ROOT / "README.md").read_text(encoding="utf-8"))
    port = free_port()
    commands = re.sub(r":([12]?7379)\b", lambda found: f":{int(found[1]) - 7379 + port}", commands)
    script = f'coord --version\n{commands}python -c "$1"\npython -c "$2" http://127.0.0.1:{port}/ui\n'
    script += "coord lock trial env >locked.env\nenv >plain.env\n"
    environ = {"PATH": f"{prefix}/bin{os.pathsep}{os.defpath}", "HOME": str(home), "PYTHONWARNINGS": "error"}
    with _cluster(port, home, environ):
        command = "sh", "-ec", script, "sh", program, _FETCH_PAGE
        said = subprocess.check_output(command, cwd=home, env=environ, text=True, timeout=_TIMEOUT_S)
    if not said.startswith(f"coord version: {__version__}\n") or "greeting\nhello\n" not in said:
        sys.exit(f"{said}\nthat is not the version {__version__}, and the README's greeting")
    locked, plain = ({*(home / f"{name}.env").read_text(encoding="utf-8").splitlines()} for name in ("locked", "plain"))
    if changed := [line for line in locked ^ plain if not line.startswith(("COORD_", "ETCD_", "_="))]:
        sys.exit(f"a command under 'coord lock' does not get the caller's environment: {changed}")


def _install(file: Path, home: Path) -> Path:
    """Install a file below `home`, and return the prefix."""
    if file.suffix == ".deb":
        # It is only unpacked: a build must not change the system that it runs on.
        subprocess.run(["dpkg-deb", "--raw-extract", file, home], check=True)
        subprocess.run([home / "DEBIAN/postinst", "configure"], env={**os.environ, "DPKG_ROOT": str(home)}, check=True)
        return home / "usr/lib/coord/current"
    prefix = home / "venv"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", prefix], check=True)
    pip = sys.executable, "-m", "pip", "--python", prefix / "bin/python", "--quiet", "--disable-pip-version-check"
    subprocess.run([DOWNLOAD, *pip, "install", "--no-compile", file], cwd=home, check=True)
    return prefix


def check_package(package: Path, prefix: Path) -> None:
    """Check what only the Debian package promises, before it has run from `prefix` and could write bytecode."""
    fields = "dpkg-deb", "--show", "--showformat=${Installed-Size} ${Depends}", package
    installed_kib, depends = subprocess.check_output(fields, text=True).split(" ", 1)
    installed_mib = int(installed_kib) // 1024
    print(
        f"== it has {package.stat().st_size >> 20} MiB, installs {installed_mib} MiB, and needs {depends}", flush=True
    )
    if installed_mib > _PACKAGE_MIB_MAX:
        sys.exit(f"that is over {_PACKAGE_MIB_MAX} MiB: remove what coord does not use, in debian/rules")
    if unexpected := {one.split()[0] for one in depends.split(",")} - _OF_EACH_HOST:
        sys.exit(f"the package should not need {', '.join(sorted(unexpected))}")
    subprocess.run([prefix / "bin/python", "-BP", ROOT / "scripts/check_packaged_python.py"], env={}, check=True)


def _can_build_package() -> bool:
    """Return False on a system that has no Debian packages."""
    if shutil.which("dh") and shutil.which("micromamba"):
        return True
    if Path("/etc/debian_version").exists() or os.environ.get("SKIPS_FAIL"):
        sys.exit("the Debian package needs debhelper and micromamba: docs/install.md has the steps")
    print("== no Debian package: this system is not Debian or Ubuntu", flush=True)
    return False


def release(work: Path, *, is_trial: bool) -> None:
    """Build and try all files. `dist/` gets them only if all work."""
    has_package = _can_build_package()
    shutil.rmtree(DIST, ignore_errors=True)
    made = work / "dist"
    print("== building the sdist, and the wheel from it", flush=True)
    subprocess.run([DOWNLOAD, sys.executable, "-m", "build", "--quiet", "--outdir", made, ROOT], check=True)
    if has_package:
        print(f"== building the Debian package, with the maintainer {debian_package.maintainer()}", flush=True)
        (wheel,) = made.glob("*.whl")
        shutil.move(debian_package.build(wheel, work / "debian", is_trial=is_trial), made)
    for number, file in enumerate(sorted(made.iterdir())):
        print(f"== following the README with {file.name}", flush=True)
        home = work / str(number)
        home.mkdir()
        prefix = _install(file, home)
        if file.suffix == ".deb":
            check_package(file, prefix)
        try_out(prefix, home)
    shutil.move(made, DIST)
    print(f"== {DIST} has {'a trial, which is not for publishing' if is_trial else f'coord {__version__}'}")


def main() -> None:
    """Refuse a changelog that is not ready, or make the release."""
    parser = argparse.ArgumentParser(prog="python -m scripts.release")
    parser.add_argument("--trial", action="store_true", help="accept a changelog that has no date for this release")
    is_trial = parser.parse_args().trial
    if not is_trial and (text := objection((ROOT / "CHANGELOG.md").read_text(encoding="utf-8"), __version__)):
        sys.exit(text)
    with tempfile.TemporaryDirectory(prefix="coord-release-") as work:
        try:
            release(Path(work), is_trial=is_trial)
        except subprocess.SubprocessError as error:
            sys.exit(str(error))


if __name__ == "__main__":
    main()
