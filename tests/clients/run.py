"""Run programs of etcd's other clients, unchanged, on three nodes: `make clients`, or `make clients ARGS="node java"`.

Each client needs its toolchain. Clients whose toolchain is missing are skipped and named. The status is 0 if every
client that ran behaves as it does with etcd. `make release-check STAGES=clients` installs the toolchains, and
allows no skip.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path

from attrs import frozen

from scripts.needs import find, search_path
from tests.integration.processes import ProcessCluster
from tests.integration.secured import TOKEN_LIFE_S, SecuredCluster

from . import (
    control_plane,
    run_bbolt,
    run_curl,
    run_etcd_files,
    run_etcdctl,
    run_go,
    run_h2spec,
    run_java,
    run_kubernetes,
    run_languages,
    run_mirror,
    run_node,
    run_patroni,
    run_prometheus,
    run_promtool,
    run_rust,
)
from .etcd import EtcdCluster
from .tools import Fault


@frozen
class Client:
    """One client library, and the programs that use it."""

    check: Callable[[ProcessCluster], None]
    """Runs the programs on a new cluster. Raises a `Fault` that names a difference from etcd."""
    needs: tuple[str, ...]
    """The programs that must be installed."""
    lacks: Callable[[], str] = str
    """Returns what else is missing, or an empty text."""
    is_secured: bool = False
    """The cluster takes only TLS, and lets in only users."""
    nodes: int = 3
    token_life_s: int = TOKEN_LIFE_S


CLIENTS = {
    "go": Client(run_go.check, ("go",)),
    "go-secured": Client(run_go.check, ("go",), is_secured=True),
    "go-old": Client(run_go.check_old, ("go",)),
    "go-namespace": Client(run_go.check_namespace, ("go",)),
    "etcdctl": Client(run_etcdctl.check_installed, ("etcdctl", "etcd")),
    "etcdctl-newest": Client(run_etcdctl.check_newest, ("go",)),
    "etcdctl-secured": Client(run_etcdctl.check_secured, ("go",), is_secured=True),
    "bbolt": Client(run_bbolt.check, ("go",)),
    "etcd-files": Client(run_etcd_files.check_installed, ("etcdctl", "etcd")),
    "etcd-files-newest": Client(run_etcd_files.check_newest, ("go",)),
    "mirror": Client(run_mirror.check_installed, ("etcd",)),
    "mirror-newest": Client(run_mirror.check_newest, ("go",)),
    "curl": Client(run_curl.check, ("curl", "etcd")),
    "h2spec": Client(run_h2spec.check, ("go",)),
    "promtool": Client(run_promtool.check, ("promtool",)),
    "prometheus": Client(run_prometheus.check, ("prometheus",), nodes=0),
    "node": Client(run_node.check, ("node", "npm")),
    "java": Client(run_java.check, ("java", "mvn")),
    "rust": Client(run_rust.check, ("cargo", "protoc"), run_rust.lacks),
    "locks-go": Client(run_languages.check_go, ("go",), nodes=0),
    "locks-java": Client(run_languages.check_java, ("java", "javac", "mvn"), nodes=0),
    "locks-node": Client(run_languages.check_node, ("node", "npm"), nodes=0),
    "locks-websocket": Client(run_languages.check_websocket, ("node", "npm"), nodes=0),
    "locks-others": Client(
        run_languages.check_libraries, ("node", "npm", "cargo", "protoc", "etcdctl"), run_rust.lacks, nodes=1
    ),
    "patroni": Client(run_patroni.check, ("patroni", "postgres", "psql")),
    # Patroni 3.0 does not log in again to renew its lease. Its token must outlast its longest pause, but not the run.
    "patroni-secured": Client(run_patroni.check, ("patroni", "postgres", "psql"), is_secured=True, token_life_s=10),
    "kubernetes": Client(run_kubernetes.check, (), control_plane.lacks),
}


def check(name: str, *, is_etcd: bool) -> bool:
    """Run one client's programs on a new cluster. Print the result, and return whether all is well."""
    client = CLIENTS[name]
    missing = [tool for tool in (*client.needs, *(["etcd"] if is_etcd else [])) if not find(tool)]
    if missing := missing or list(filter(None, [client.lacks()])):
        print(f"{name}: left out, for want of {' and '.join(missing)}", flush=True)
        return not os.environ.get("SKIPS_FAIL")
    print(f"{name}: ...", flush=True)
    started = time.monotonic()
    with tempfile.TemporaryDirectory() as directory:
        secured = partial(SecuredCluster, token_life_s=client.token_life_s)
        make = EtcdCluster if is_etcd else secured if client.is_secured else ProcessCluster
        cluster = make(Path(directory), client.nodes)
        try:
            cluster.start()
            if not is_etcd:
                cluster.wait_for_version()
            client.check(cluster)
        except (Fault, AssertionError, OSError, subprocess.SubprocessError) as fault:
            # Outside pytest, a plain `assert` has no text.
            print(f"{name}: NOT as with etcd: {fault if fault.args else traceback.format_exc()}", flush=True)
            return False
        finally:
            cluster.cleanup()
    print(f"{name}: as with etcd ({time.monotonic() - started:.0f} s)", flush=True)
    return True


def main() -> None:
    parser = argparse.ArgumentParser(prog="make clients")
    parser.add_argument("clients", nargs="*", metavar="client", help=f"one of {', '.join(CLIENTS)}; all without it")
    parser.add_argument("--etcd", action="store_true", help="on the installed etcd instead: is the program right?")
    chosen = parser.parse_args()
    if unknown := set(chosen.clients) - CLIENTS.keys():
        parser.error(f"no such client: {', '.join(sorted(unknown))}; there are {', '.join(CLIENTS)}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # runs the cleanup on SIGTERM too
    os.environ["PATH"] = search_path()
    failed = [name for name in chosen.clients or CLIENTS if not check(name, is_etcd=chosen.etcd)]
    sys.exit(f"failed: {', '.join(failed)}" if failed else 0)


if __name__ == "__main__":
    main()
