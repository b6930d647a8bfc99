"""Makes the disks of the virtual machine: Debian, with this checkout installed as the manual says.

All of this runs outside the machine, because emulation is some twenty times slower.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

from scripts.needs import DOWNLOAD

ROOT = Path(__file__).parents[2]
BUILD = ROOT / "build" / "systemd"
DEBIAN = BUILD / "debian"
"""It is kept from run to run. Remove it to get new packages."""
DISKS = BUILD / "root.img", BUILD / "hosts.img"
_SUITE, _PYTHON = "trixie", "3.13"
_PACKAGES = "systemd,systemd-sysv,systemd-container,dbus,iproute2,kmod,jq,curl,python3-venv,linux-image-cloud-amd64"
_MASKED = (
    "timers.target",
    "getty.target",
    "systemd-logind.service",
    "ldconfig.service",
    "systemd-firstboot.service",
    "systemd-journal-catalog-update.service",
)
"""These only lengthen a boot."""


def run(*command: str | Path) -> str:
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        sys.exit(f"{done.stdout[-3000:]}\nfailed: {' '.join(map(str, command))}")
    return done.stdout


def build() -> None:
    if not DEBIAN.exists():
        _bootstrap()
    _install_coord()
    for unit in _MASKED:
        _inside("ln", "-sf", "/dev/null", f"/etc/systemd/system/{unit}")
    shutil.copy(Path(__file__).with_name("guest.sh"), DEBIAN)
    (DEBIAN / "etc/machine-id").write_text("")
    (DEBIAN / "var/lib/dbus/machine-id").unlink(missing_ok=True)
    (DEBIAN / "hosts").mkdir(exist_ok=True)
    remove_disks()
    run("mke2fs", "-q", "-t", "ext4", "-d", DEBIAN, DISKS[0], "2G")
    run("mke2fs", "-q", "-t", "ext4", DISKS[1], "32G")


def remove_disks() -> None:
    for disk in DISKS:
        disk.unlink(missing_ok=True)


def _bootstrap() -> None:
    ask_apt = "apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"
    mirrors = (os.environ.get("MIRROR") or run(*ask_apt)).split()
    if not mirrors:
        sys.exit("apt knows no mirror of Debian: run 'apt-get update', or name one with MIRROR=URL")
    partial = DEBIAN.with_suffix(".new")
    # An interrupted debootstrap can leave /proc mounted there.
    run("rm", "-rf", "--one-file-system", partial)
    partial.mkdir(parents=True)
    run(DOWNLOAD, "debootstrap", "--variant=minbase", f"--include={_PACKAGES}", _SUITE, partial, mirrors[0])
    partial.rename(DEBIAN)


def _install_coord() -> None:
    wheels = DEBIAN / "wheels"
    shutil.rmtree(wheels, ignore_errors=True)
    pip = sys.executable, "-m", "pip", "--disable-pip-version-check"
    run(*pip, "wheel", "--no-deps", "--wheel-dir", wheels, ROOT)
    (wheel,) = wheels.iterdir()
    run(DOWNLOAD, *pip, "download", "--only-binary=:all:", f"--python-version={_PYTHON}", "--dest", wheels, wheel)
    if not (DEBIAN / "opt/coord/bin/pip").exists():
        _inside("python3", "-m", "venv", "/opt/coord")
    _inside("/opt/coord/bin/pip", "-qq", "uninstall", "--yes", "coord")
    # pip compiles the bytecode too.
    _inside("/opt/coord/bin/pip", "install", "--no-index", "--find-links=/wheels", f"/wheels/{wheel.name}")
    _inside("ln", "-sf", "/opt/coord/bin/coord", "/usr/local/bin/coord")


def _inside(*command: str) -> None:
    run("chroot", DEBIAN, "/usr/bin/env", "-i", "PATH=/usr/sbin:/usr/bin", *command)
