"""`make kubernetes`: takes the image and the Helm chart through their life, on a real control plane.

Steps take their commands from docs/kubernetes.md or from a pod's log where those have one. From `team` to
`lost_volume`, one program holds a lock with the default TTL, and writes twice a second. The program exits at its first
error or lost write, which fails the step.

`STEPS="drain lost_host"` runs some steps, after `install` and `team` if they need those. `STEPS=stand` starts a cluster
and keeps it. Meanwhile, `make kubernetes STEPS="…"` in another terminal runs only the named steps there. The logs of
all pods are in `build/kubernetes/logs/`.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from scripts import needs
from scripts.checks import STAGES

from . import cluster, guest, images
from .shell import BUILD, LOGS, RUN, attempt
from .steps import bucket, data, failures, gitops, image, life, manifests, others, templates, trust

_ON_ONE_RELEASE = (
    *(life.install, life.team, life.sizes, life.scale, life.upgrade, life.drain, life.lost_host, life.lost_volume),
    *(data.reinstall, data.most_lost, data.backups, bucket.bucket, data.gone_back, data.all_lost),
)
"""Each of these builds on the first two."""
_ON_THEIR_OWN = (
    *(trust.own_ca, trust.renewed_ca, others.one_member, data.automatic_backup, gitops.rendered, gitops.synced),
    *(bucket.synced_bucket, failures.failed_resize, failures.mended_install, failures.removed_team),
    *(others.dependency, others.former_chart),
    *(manifests.plain_manifest, manifests.tls_manifest, others.guest),
)
STEPS = {step.__name__: step for step in (templates.templates, image.image, *_ON_ONE_RELEASE, *_ON_THEIR_OWN)}
_STANDING = BUILD / "standing"
"""The pid of the `unshare` that has the namespaces of a standing cluster."""
_SELF = sys.executable, "-m", "tests.kubernetes.run"


def play(names: Sequence[str]) -> None:
    print("== building the image", flush=True)
    images.build()
    for name in names:
        began = time.monotonic()
        print(f"== {name}", flush=True)
        try:
            STEPS[name]()
        except AssertionError:
            print(attempt("kubectl get pods --all-namespaces -o wide")[1], f"FAILED; see {LOGS}", sep="\n", flush=True)
            raise
        print(f"   ok ({time.monotonic() - began:.0f} s)", flush=True)
    print("== all passed")


def inside(names: Sequence[str], *, is_new: bool) -> None:
    os.umask(0o022)
    if is_new:
        cluster.isolate()
    # helm and kubectl keep their caches in the home directory.
    os.environ |= {"HOME": str(RUN), "KUBECONFIG": str(cluster.KUBECONFIG), **images.configure()}
    if not is_new:
        play(names)
        return
    with cluster.running():
        if names == ["stand"]:
            print(f"== the cluster stands until Ctrl-C. A shell in it: {' '.join(_entering())} env HOME={RUN} "
                  f"KUBECONFIG={cluster.KUBECONFIG} bash", flush=True)  # fmt: skip
            signal.pause()
        play(names)


def _entering() -> list[str]:
    pid = _STANDING.read_text()
    return ["nsenter", f"--target={pid}", "--mount", "--net", f"--pid=/proc/{pid}/ns/pid_for_children", "--wd"]


def _stands() -> bool:
    try:
        return Path(f"/proc/{_STANDING.read_text()}/cmdline").read_text().endswith("\0--new\0stand\0")
    except FileNotFoundError:
        return False


def main() -> None:
    names = sys.argv[1:]
    if names[:1] in (["--new"], ["--standing"]):
        inside(names[1:], is_new=names[0] == "--new")
        return
    if names != ["stand"] and not set(names) <= STEPS.keys():
        sys.exit(f"the steps are: {' '.join(STEPS)}")
    if os.geteuid():
        sys.exit("make kubernetes needs root, for namespaces and mounts")
    try:
        needs.install(STAGES["kubernetes"])
    except needs.Missing as error:
        sys.exit(f"make kubernetes {error}")
    os.environ["PATH"] = needs.search_path()
    print(f"== downloading into {BUILD}", flush=True)
    images.download()
    if "guest" in (names or STEPS):
        guest.download()
    if _stands():
        sys.exit(subprocess.call([*_entering(), *_SELF, "--standing", *names]))
    if any(STEPS.get(name) in _ON_ONE_RELEASE[1:] for name in names):
        names = [name for name in STEPS if name in ("install", "team", *names)]
    _STANDING.write_text(str(os.getpid()))
    # When the first process of these namespaces ends, so do all others, and no mount or address is left.
    isolated = "unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"
    os.execvp("unshare", [*isolated, *_SELF, "--new", *(names or STEPS)])


if __name__ == "__main__":
    main()
