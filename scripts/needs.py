"""Installs the programs that checks need: from Debian, or from conda-forge if Debian has none that is new enough."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Collection
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[1]
DOWNLOAD: Final = str(ROOT / "scripts" / "download")
CONDA_PREFIXES: Final = ROOT / "build" / "conda"
PROTO_FILES: Final = "/usr/include/google/protobuf/empty.proto"
SYSTEM_PYTHON: Final = "/usr/bin/python3"
MICROMAMBA_CREATE: Final = "micromamba", "create", "--quiet", "--yes", "--override-channels", "--channel=conda-forge"

DEBIAN: Final = {
    "buildah": "buildah",
    "cc": "gcc libc6-dev python3-dev",  # pip compiles uWSGI
    "chromium": "chromium",
    "curl": "curl",
    "debootstrap": "debootstrap",
    "dh": "debhelper",
    "dig": "bind9-dnsutils",
    "dnsmasq": "dnsmasq-base",
    "etcd": "etcd-server",
    "etcdctl": "etcd-client",
    "fish": "fish",
    "fsfreeze": "util-linux",
    "git": "git",
    "haproxy": "haproxy",
    "ip": "iproute2",
    "make": "make",
    "mke2fs": "e2fsprogs",
    "mount": "mount",
    "nft": "nftables",
    "nginx": "nginx",
    "node": "nodejs",
    "npm": "npm",
    "nsenter": "util-linux",
    "openssl": "openssl",
    "patroni": "patroni python3-etcd python3-idna",  # Patroni needs idna for TLS, but does not declare it
    "postgres": "postgresql",
    "prometheus": "prometheus",
    "promtool": "prometheus",
    "protoc": "protobuf-compiler",
    "ps": "procps",
    "psql": "postgresql",
    "qemu-system-x86_64": "qemu-system-x86",
    "redis-server": "redis-server",
    "strace": "strace",
    "systemd-analyze": "systemd",
    "unbound": "unbound",
    "unshare": "util-linux",
    "zsh": "zsh",
    PROTO_FILES: "libprotobuf-dev",
    SYSTEM_PYTHON: "python3",  # the Debian package of 2.0 runs on it
}
"""The packages for each program or file."""
CONDA: Final = {
    "actionlint": "actionlint",
    "argocd": "argocd-cli=3.4",
    "cargo": "rust",
    "coredns": "coredns>=1.8.4",
    "go": "go-nocgo>=1.26",
    "helm": "kubernetes-helm=4",
    "java": "openjdk>=25",
    "javac": "openjdk>=25",
    "kube-apiserver": "kubernetes-server=1.34",
    "kube-controller-manager": "kubernetes-server=1.34",
    "kube-proxy": "kubernetes-server=1.34",
    "kube-scheduler": "kubernetes-server=1.34",
    "kubectl": "kubernetes-client=1.34",
    "kubelet": "kubernetes-server=1.34",
    "mvn": "maven",  # Debian's would put its own older Java on the PATH
    "weed": "seaweedfs",
}


class Missing(Exception):
    """A program could not be installed. The text says what to do."""


def search_path() -> str:
    """Return the PATH, followed by the other places to which programs are installed."""
    more = "/usr/sbin", *Path("/usr/lib/postgresql").glob("*/bin"), *CONDA_PREFIXES.glob("*/bin")
    return os.pathsep.join([os.environ["PATH"], *map(str, more)])


def find(need: str) -> str:
    """Return the path of an installed program or file, or an empty text."""
    names = [need, "chromium-browser"] if need == "chromium" else [need]
    mode = os.F_OK if need.startswith("/") else os.X_OK
    return next(filter(None, (shutil.which(name, mode, search_path()) for name in names)), "")


def install(needs: Collection[str]) -> None:
    """Install those programs that are missing. Raises `Missing`."""
    missing = [need for need in needs if not find(need)]
    if packages := sorted({package for need in missing for package in DEBIAN.get(need, "").split()}):
        _install_from_debian(packages)
    for need in missing:
        if need in CONDA and not find(need):
            create = *MICROMAMBA_CREATE, f"--prefix={CONDA_PREFIXES / need}", CONDA[need]
            _download("micromamba", [CONDA[need]], create)
    if missing := [need for need in missing if not find(need)]:
        raise Missing(f"needs {', '.join(missing)}: put each on the PATH, or install {_installers(missing)}")


def _install_from_debian(packages: Collection[str]) -> None:
    apt = *(["sudo"] if os.geteuid() else []), "env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-qq"
    # Another installation may hold the lock.
    flags = "--no-install-recommends", "--option=DPkg::Lock::Timeout=300"
    _download("apt-get", packages, (*apt, "update"), (*apt, "install", *flags, *packages))


def _installers(needs: Collection[str]) -> str:
    return " and ".join(sorted({"micromamba" if need in CONDA else "Debian's packages" for need in needs}))


def _download(installer: str, packages: Collection[str], *commands: tuple[str, ...]) -> None:
    if find(installer):
        print(f"== {installer} installs {' '.join(packages)}", flush=True)
        for command in commands:
            subprocess.run([DOWNLOAD, *command], stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, check=False)
