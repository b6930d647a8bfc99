"""Runs stages of checks for `.ci/run` and `make release-check`: installs their needs, and prints their times.

A stage is a target of the Makefile. This runs before `.venv` exists, so it uses only the standard library.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from typing import Final

from scripts import needs

_OF_TESTS: Final = "make", "git", "ps", "curl", "dig", "nginx", "node"
_OF_PROCESS_TESTS: Final = *_OF_TESTS, "etcdctl"
_CONTROL_PLANE: Final = "kube-apiserver", "kube-controller-manager", "kube-scheduler"
_OF_GUESTS: Final = "debootstrap", "mke2fs", "qemu-system-x86_64"
STAGES: Final = {
    "test": _OF_TESTS,
    "test-slow": (*_OF_TESTS, "postgres"),
    "test-processes": _OF_PROCESS_TESTS,
    "ui": ("ps", "chromium", "npm"),
    "site": ("make",),
    "test-nightly": (*_OF_PROCESS_TESTS, "ip", "mount", "unshare", "postgres", "psql"),
    "libraries": _OF_TESTS,
    "clients": (
        *("cargo", "curl", "etcd", "etcdctl", "go", "java", "javac", "mvn", "node", "npm", "prometheus", "promtool"),
        *("protoc", needs.PROTO_FILES, "patroni", "postgres", "psql"),
        *_CONTROL_PLANE,
    ),
    "conformance": ("ps", "etcd", "etcdctl", "go", "systemd-analyze"),
    "dns": ("ps", "dnsmasq", "haproxy", "unbound"),
    "torture": ("ps", "strace", "fsfreeze", "mke2fs", "mount"),
    "lifecycle": ("ps", "nginx", "postgres"),
    "frameworks": ("ps", "cc", "postgres", "redis-server"),
    "model": (),
    "mutants": (),
    "sim": ("ps",),
    "explain": _OF_PROCESS_TESTS,
    "soak": ("ps",),
    "workflows": ("actionlint",),
    "release": ("dh", needs.SYSTEM_PYTHON),
    "systemd": _OF_GUESTS,
    "kubernetes": (
        *(*_CONTROL_PLANE, "coredns", "helm", "kube-proxy", "kubectl", "kubelet"),
        *(*_OF_GUESTS, "buildah", "git", "ip", "mount", "nft", "nsenter", "openssl", "unshare"),
    ),
}
"""The programs that each stage needs."""


def passes(stage: str) -> bool:
    """Run a stage once."""
    print(f"== make {stage}", flush=True)
    try:
        needs.install(STAGES[stage])
    except needs.Missing as error:
        print(f"{stage} {error}", flush=True)
        return False
    command = "make", "--no-print-directory", stage
    environ = {**os.environ, "PATH": needs.search_path()}
    return subprocess.run(command, env=environ, stdin=subprocess.DEVNULL, check=False).returncode == 0


def has_history() -> bool:
    """Return True in a clone with all commits. Tests of upgrades take earlier releases from them."""
    return subprocess.getoutput("git rev-parse --is-shallow-repository") == "false"


def main() -> None:
    """Run all chosen stages, also after one has failed."""
    parser = argparse.ArgumentParser(prog="python3 -m scripts.checks")
    parser.add_argument("stages", nargs="*", metavar="stage", help=f"one of {', '.join(STAGES)}; all without it")
    parser.add_argument("--release", action="store_true", help="fail if a test or a suite is skipped")
    chosen = parser.parse_args()
    if unknown := set(chosen.stages) - STAGES.keys():
        parser.error(f"no such stage: {', '.join(sorted(unknown))}; there are {', '.join(STAGES)}")
    if chosen.release:
        if not has_history():
            sys.exit("the release check needs a clone with all commits, to test upgrades: run 'git fetch --unshallow'")
        os.environ["SKIPS_FAIL"] = "1"
    results = []
    for stage in chosen.stages or STAGES:
        started = time.monotonic()
        results.append((stage, passes(stage), time.monotonic() - started))
    results.append(("all", all(passed for _, passed, _ in results), sum(seconds for *_, seconds in results)))
    for stage, passed, seconds in results:
        print(f"== {stage:<14} {'passed' if passed else 'FAILED'} in {seconds:5.0f} s")
    sys.exit(not results[-1][1])


if __name__ == "__main__":
    main()
