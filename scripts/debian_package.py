"""Builds the Debian package from a wheel, with debhelper and `debian/`."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import time
from email.utils import formatdate
from importlib.metadata import distributions
from pathlib import Path
from typing import Final

from packaging.requirements import Requirement

from scripts.needs import DOWNLOAD, ROOT, SYSTEM_PYTHON

_ABOUT_SYSTEM: Final = (
    f"{SYSTEM_PYTHON} -c 'import platform; print(platform.python_version())' && . /etc/os-release && "
    'echo "$ID${VERSION_ID:-$VERSION_CODENAME}"'
)


def maintainer() -> str:
    """Return whoever builds the package, by Debian's variables. An address is never guessed."""
    return f"{os.environ.get('DEBFULLNAME') or 'Local build'} <{os.environ.get('DEBEMAIL', '')}>"


def needed_only_by(python: str, wheels: Path) -> set[str]:
    """Return what the wheels in a directory require on that version of Python, but not on the one that runs."""
    target = {"python_full_version": python, "python_version": python.rpartition(".")[0]}
    found = set()
    for one in distributions(path=[str(wheel) for wheel in wheels.glob("*.whl")]):
        for needed in map(Requirement, one.requires or ()):
            if needed.marker and needed.marker.evaluate(target) and not needed.marker.evaluate():
                needed.marker = None
                found.add(str(needed))
    return found


def _download(wanted: set[str], python: str, wheels: Path) -> None:
    """Download with the pip of this system, because another root has no settings for the network.

    Despite `--python-version`, pip decides by its own Python which conditional requirements apply. So ask for the rest.
    """
    pip = sys.executable, "-m", "pip", "download", "--quiet", "--disable-pip-version-check", "--only-binary=:all:"
    subprocess.run([DOWNLOAD, *pip, f"--python-version={python}", f"--dest={wheels}", *sorted(wanted)], check=True)
    if more := needed_only_by(python, wheels) - wanted:
        _download(wanted | more, python, wheels)


def build(wheel: Path, work: Path, *, is_trial: bool, root: Path = Path("/")) -> Path:
    """Return the package for the system at `root`. `work` is a new directory below that, and gets the package."""
    enter = [] if root == Path("/") else ["chroot", str(root)]

    def run(script: str) -> str:
        # With the PATH of the caller, tools of a conda environment could come before the system's.
        command = [*enter, "/usr/bin/env", "-i", "PATH=/usr/sbin:/usr/bin", "LC_ALL=C.UTF-8", "sh", "-ec", script]
        return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout

    python, system = run(_ABOUT_SYSTEM).split()
    # `~` sorts before all else, so apt takes the release for an upgrade of each trial.
    trial = time.strftime("~trial%Y%m%d%H%M%S", time.gmtime()) * is_trial
    version = f"{wheel.name.split('-')[1]}{trial}+{system}"

    debian = shutil.copytree(ROOT / "debian", work / "debian")
    control = (debian / "control").read_text(encoding="utf-8")
    (debian / "control").write_text(control.replace("@MAINTAINER@", maintainer()), encoding="utf-8")
    (debian / "changelog").write_text(
        f"coord ({version}) unstable; urgency=medium\n\n  * See CHANGELOG.md.\n\n -- {maintainer()}  {formatdate()}\n",
        encoding="utf-8",
    )
    (debian / "docs").write_text(f"{Path(shutil.copy(ROOT / 'CHANGELOG.md', work)).name}\n")
    _download({f"{wheel}[bucket,dns,render]", "pip"}, python, work / "wheels")
    run(f"cd {shlex.quote(str('/' / work.relative_to(root)))}; umask 022; debian/rules binary")
    (package,) = work.glob("*.deb")
    return package
