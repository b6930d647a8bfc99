"""Where the files of a run are, and how it calls programs."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

from bench import launcher

ROOT = Path(__file__).parents[2]
BUILD = ROOT / "build" / "kubernetes"
"""Downloads and images are kept here from run to run. Remove it to get new packages."""
LOGS = BUILD / "logs"
RUN = Path("/run/kubernetes")
"""This is in memory, and only the processes of one cluster see it."""
WAIT_S = 300


def attempt(script: str, given: str = "") -> tuple[int, str]:
    """Run a script in the checkout. Return its status and output, and also its errors if it fails."""
    command = "bash", "-e", "-o", "pipefail", "-c", script
    done = subprocess.run(command, input=given, capture_output=True, text=True, cwd=ROOT, check=False)
    return done.returncode, (done.stdout + done.stderr if done.returncode else done.stdout).strip()


def sh(script: str, given: str = "") -> str:
    """Return the output of a script that must succeed."""
    status, output = attempt(script, given)
    assert status == 0, f"status {status} of: {script}\n{output}"
    return output


def refused(script: str) -> str:
    """Return the output of a script that must fail."""
    status, output = attempt(script)
    assert status != 0, f"this should fail: {script}\n{output}"
    return output


def get(words: str) -> Any:
    """Return what `kubectl get` finds."""
    return json.loads(sh(f"kubectl get {words} -o json"))


def until(is_so: Callable[[], Any], what: str, timeout_s: float = WAIT_S) -> Any:
    return launcher.until(is_so, timeout_s, what, each_s=2)


def delete(kubectl: str, objects: str) -> None:
    """Delete objects that a StatefulSet makes again. kubectl's own wait can take a new one for the old, and hang."""

    def uids() -> set[str]:
        return set(sh(f"{kubectl} get {objects} --ignore-not-found -o jsonpath='{{..metadata.uid}}'").split())

    old = uids()
    assert old, objects
    sh(f"{kubectl} delete {objects} --wait=false")
    until(lambda: old.isdisjoint(uids()), f"{objects} are deleted")
