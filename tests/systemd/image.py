"""Makes the disks of the virtual machine: Debian, with the package of this checkout installed.

All of this runs outside the machine, because emulation is some twenty times slower.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

from scripts import debian_package, needs
from scripts.needs import DOWNLOAD

ROOT = Path(__file__).parents[2]
BUILD = ROOT / "build" / "systemd"
DEBIAN = BUILD / "host"
"""It is kept from run to run. Remove it to get new packages. A host has no Python, and no tools of a build."""
DISKS = BUILD / "root.img", BUILD / "hosts.img"
_SUITE = "trixie"
"""The package is built on the system that runs the test, which therefore must not be newer than this."""
_PACKAGES = (
    "systemd,systemd-sysv,systemd-container,dbus,iproute2,kmod,jq,curl,tzdata,linux-image-cloud-amd64,"
    "ca-certificates,nginx,ldnsutils"
)
_MASKED = (
    "timers.target",
    "getty.target",
    "systemd-logind.service",
    "ldconfig.service",
    "systemd-firstboot.service",
    "systemd-journal-catalog-update.service",
)
"""These only lengthen a boot."""
_MAKE_NEXT = """rm -rf /next; dpkg-deb --raw-extract /coord.deb /next
    sed -i '/^Version:/s/$/+next/' /next/DEBIAN/control
    cd /next/usr/lib/coord/package/lib/*/site-packages/coord
    echo '__version__ += "+next"' >> _version.py; rm __pycache__/_version.*
    cd /; dpkg-deb -Zzstd --build /next /next.deb; rm -r /next"""
"""Makes the package of a later release, whose code names another version."""


def run(*command: str | Path) -> str:
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        sys.exit(f"{done.stdout[-3000:]}\nfailed: {' '.join(map(str, command))}")
    return done.stdout


def build_package() -> Path:
    work = BUILD / "work"
    shutil.rmtree(work, ignore_errors=True)
    run(DOWNLOAD, sys.executable, "-m", "build", "--quiet", "--wheel", "--outdir", work, ROOT)
    (wheel,) = work.iterdir()
    return debian_package.build(wheel, work / "package", is_trial=True)


def build(package: Path) -> None:
    bootstrap(DEBIAN, _PACKAGES)
    shutil.copy(package, DEBIAN / "coord.deb")
    _inside(_MAKE_NEXT)
    # Each host would take minutes for this under emulation. One step does it there.
    _inside("dpkg --purge coord; apt-get install --yes /coord.deb")
    for unit in _MASKED:
        _inside(f"ln -sf /dev/null /etc/systemd/system/{unit}")
    _inside("systemctl disable nginx")
    shutil.copy(Path(__file__).with_name("guest.sh"), DEBIAN)
    shutil.copy(
        needs.find("weed") or sys.exit("needs SeaweedFS: 'make release-check STAGES=systemd' installs it"), DEBIAN
    )
    (DEBIAN / "etc/machine-id").write_text("")
    (DEBIAN / "var/lib/dbus/machine-id").unlink(missing_ok=True)
    (DEBIAN / "hosts").mkdir(exist_ok=True)
    remove_disks()
    run("mke2fs", "-q", "-t", "ext4", "-d", DEBIAN, DISKS[0], "2G")
    run("mke2fs", "-q", "-t", "ext4", DISKS[1], "32G")


def remove_disks() -> None:
    for disk in DISKS:
        disk.unlink(missing_ok=True)


def bootstrap(root: Path, packages: str) -> None:
    """Install Debian with some packages into a directory, unless that exists."""
    if root.exists():
        return
    ask_apt = "apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"
    mirrors = (os.environ.get("MIRROR") or run(*ask_apt)).split()
    if not mirrors:
        sys.exit("apt knows no mirror of Debian: run 'apt-get update', or name one with MIRROR=URL")
    partial = root.with_suffix(".new")
    # An interrupted debootstrap can leave /proc mounted there.
    run("rm", "-rf", "--one-file-system", partial)
    partial.mkdir(parents=True)
    run(DOWNLOAD, "debootstrap", "--variant=minbase", f"--include={packages}", _SUITE, partial, mirrors[0])
    partial.rename(root)


def _inside(script: str) -> None:
    # Without a terminal, apt reports errors that are none. `run` shows the output only after a failure.
    run("chroot", DEBIAN, "/usr/bin/env", "-i", "PATH=/usr/sbin:/usr/bin", "sh", "-ec", f"exec 2>&1; {script}")
