"""Builds the Debian package from a wheel, with debhelper and `debian/`."""

from __future__ import annotations

import json
import os
import platform
import shutil
import subprocess
import time
from email.utils import formatdate
from pathlib import Path
from typing import Final

from scripts.needs import DOWNLOAD, MICROMAMBA_CREATE, ROOT

_CARRIED: Final = frozenset({"python", "openssl", "bzip2", "libffi", "liblzma", "libmpdec", "libzlib"})
"""The packages of conda-forge that coord needs. Their CAs and time zones are left out, because the host's apply."""


def maintainer() -> str:
    """Return whoever builds the package, by Debian's variables. An address is never guessed."""
    return f"{os.environ.get('DEBFULLNAME') or 'Local build'} <{os.environ.get('DEBEMAIL', '')}>"


def keep_only_carried(prefix: Path) -> None:
    """Remove all other packages from a conda environment, and add the licenses of those that stay."""
    for file in prefix.glob("conda-meta/*.json"):
        record = json.loads(file.read_bytes())
        if record["name"] in _CARRIED:
            licenses = Path(record["link"]["source"], "info/licenses")
            shutil.copytree(licenses, prefix / "licenses" / f"{record['name']}-{record['version']}")
        else:
            for name in record["files"]:
                (prefix / name).unlink(missing_ok=True)


def _install(wheel: Path, prefix: Path) -> None:
    """Install Python, coord and its libraries into a new directory."""
    version = (ROOT / ".python-version").read_text(encoding="utf-8").strip()
    # micromamba writes the second prefix into OpenSSL, which then takes the host's CAs and settings from /usr/lib/ssl,
    # as Debian's does. SSL_CERT_FILE would also give it the CAs, but the commands that coord starts would inherit that.
    places = f"--prefix={prefix}", "--relocate-prefix=/usr/lib"
    subprocess.run([DOWNLOAD, *MICROMAMBA_CREATE, "--no-pyc", *places, f"python={version}", "pip"], check=True)
    # This keeps out the libraries in a user's home directory, which would come before the package's.
    (prefix / "pyvenv.cfg").write_text("include-system-site-packages = false\n", encoding="utf-8")
    pip = prefix / "bin/python", "-I", "-m", "pip", "--quiet", "--disable-pip-version-check"
    flags = "--no-compile", "--no-warn-script-location", "--root-user-action=ignore"
    subprocess.run([DOWNLOAD, *pip, "install", *flags, f"{wheel}[bucket,dns,render]"], check=True)
    keep_only_carried(prefix)


def build(wheel: Path, work: Path, *, is_trial: bool) -> Path:
    """Return the package for this system and later ones. `work` is a new directory, and gets the package."""
    system = platform.freedesktop_os_release()
    # `~` sorts before all else, so apt takes the release for an upgrade of each trial.
    trial = time.strftime("~trial%Y%m%d%H%M%S", time.gmtime()) * is_trial
    version = (
        f"{wheel.name.split('-')[1]}{trial}+{system['ID']}{system.get('VERSION_ID') or system['VERSION_CODENAME']}"
    )

    debian = shutil.copytree(ROOT / "debian", work / "debian")
    control = (debian / "control").read_text(encoding="utf-8")
    (debian / "control").write_text(control.replace("@MAINTAINER@", maintainer()), encoding="utf-8")
    (debian / "changelog").write_text(
        f"coord ({version}) unstable; urgency=medium\n\n  * See CHANGELOG.md.\n\n -- {maintainer()}  {formatdate()}\n",
        encoding="utf-8",
    )
    (debian / "docs").write_text(f"{Path(shutil.copy(ROOT / 'CHANGELOG.md', work)).name}\n")
    _install(wheel, work / "python")
    # With the PATH of the caller, tools of a conda environment could come before the system's.
    environ = {"PATH": "/usr/sbin:/usr/bin", "LC_ALL": "C.UTF-8"}
    subprocess.run(["debian/rules", "binary"], cwd=work, env=environ, umask=0o22, stdout=subprocess.DEVNULL, check=True)
    (package,) = work.glob("*.deb")
    return package
