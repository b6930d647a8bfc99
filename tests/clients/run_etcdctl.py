"""`etcdctl`, both the installed and the newest: on coord, it prints the same as on the etcd of its release."""

from __future__ import annotations

import difflib
import re
import tempfile
from pathlib import Path

from tests.integration.processes import ProcessCluster

from .etcd import EtcdCluster
from .etcdctl_commands import STEPS
from .tools import Fault, build_go
from .transcript import Entry, Transcript

SEPARATORS = r'[][{},|="\n\u2500-\u257f]+'
"""What separates the values in JSON, lists and tables."""


def parts(entry: Entry) -> list[str]:
    """Split the output of a command into parts. The order in which members are listed does not matter."""
    if not entry.command.startswith(("member", "endpoint", "defrag")):
        return entry.printed.splitlines()
    found = (" ".join(part.split()) for part in re.split(SEPARATORS, entry.printed))
    if entry.command.startswith("endpoint"):
        found = (re.sub(r"\b\d+\b", "N", part) for part in found)
    return sorted(part for part in found if re.search(r"\w", part))


def output(entry: Entry) -> list[str]:
    """Return all that a command reported: output, errors and exit status."""
    return [*parts(entry), *sorted(entry.complained.splitlines()), f"status {entry.status}"]


def differences(on_etcd: list[Entry], on_coord: list[Entry]) -> list[str]:
    """Return the unexpected differences."""
    found = []
    for pair in zip(on_etcd, on_coord, strict=True):
        one, other = map(output, pair)
        if one == other:
            continue
        command = pair[0].command
        why = pair[0].why_other
        if why:
            print(f"etcdctl {command}: other than on etcd, as {why}", flush=True)
        else:
            changes = difflib.unified_diff(one, other, "on etcd", "on coord", n=99, lineterm="")
            found.append("\n".join([f"etcdctl {command}", *changes]))
    return found


def check_installed(cluster: ProcessCluster) -> None:
    compare("etcdctl", "etcd", cluster)


def check_newest(cluster: ProcessCluster) -> None:
    place = build()
    compare(str(place / "etcdctl"), str(place / "server"), cluster)


def build() -> Path:
    """Build the newest `etcdctl` and `server`, and return their directory."""
    return build_go("etcdctl", "tool", "etcdctl/")


def check_secured(cluster: ProcessCluster) -> None:
    """Use TLS, a certificate and a user."""
    ctl = Transcript(str(build() / "etcdctl"), cluster)
    for command, found in (
        ("put k 1", "OK"),
        ("get k", "k\n1"),
        ("lock name echo held", "held"),
        ("endpoint status --cluster", "https://"),
        ("user list", "root"),
    ):
        if found not in ctl(command):
            raise Fault(f"etcdctl {command}: {ctl.entries[-1]}")
    ctl("get k --user=root:wrong")
    if "authentication failed, invalid user ID or password" not in ctl.entries[-1].complained:
        raise Fault(f"etcdctl with a wrong password: {ctl.entries[-1]}")


def compare(etcdctl: str, etcd: str, cluster: ProcessCluster) -> None:
    """Run all commands on a new etcd and on a new coord cluster."""
    with tempfile.TemporaryDirectory() as directory:
        real = EtcdCluster(Path(directory), program=etcd)
        try:
            real.start()
            transcripts = [Transcript(etcdctl, one) for one in (real, cluster)]
            for step in STEPS:
                for transcript in transcripts:
                    step(transcript)
        finally:
            real.cleanup()
    if found := differences(transcripts[0].entries, transcripts[1].entries):
        raise Fault("\n".join([f"{len(found)} commands differ", *found]))
