"""Rust's client, `etcd-client`."""

from __future__ import annotations

from pathlib import Path

from scripts.needs import find
from tests.integration.processes import ProcessCluster

from .tools import BUILD_TIMEOUT_S, BUILT, SOURCES, download, run, run_through_failovers


def lacks() -> str:
    """Return the Debian package with Google's own `.proto` files if `protoc` was installed without them."""
    known = Path(find("protoc")).parent.parent / "include/google/protobuf/empty.proto"
    return "" if known.exists() else "libprotobuf-dev"


def build() -> Path:
    """Build the programs, and return their directory."""
    download("cargo", "fetch", "--quiet", "--locked", directory=SOURCES / "rust")
    target = BUILT / "rust" / "target"
    command = ("cargo", "build", "--quiet", "--frozen", f"--target-dir={target}")
    run(*command, timeout_s=BUILD_TIMEOUT_S, directory=SOURCES / "rust")
    return target / "debug"


def check(cluster: ProcessCluster) -> None:
    run_through_failovers(cluster, str(build() / "clients"))
