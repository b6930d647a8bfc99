"""Stands in for a container engine: runs a pod's only container from buildah's image, in namespaces of its own.

It has the user, groups and read-only root that the pod asks for, and no capability. It has no cgroup and no seccomp.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from typing import IO, Any

from tests.kubernetes.shell import sh

from .volumes import field_of

_DEVICES = """mount -t tmpfs none dev; mkdir -m 1777 dev/shm; ln -s /proc/self/fd dev/fd
    ln -s fd/0 dev/stdin; ln -s fd/1 dev/stdout; ln -s fd/2 dev/stderr; install -m 666 /dev/null dev/termination-log
    for name in null zero random urandom; do touch dev/$name; mount --bind /dev/$name dev/$name; done"""


class Container:
    def __init__(self, pod: Any, volumes: dict[str, Path], files: Path, links: dict[str, str], log: IO[bytes]) -> None:
        """Start the container. `files` has `hosts` and `resolv.conf`, and `links` the variables from other objects."""
        (spec,) = pod["spec"]["containers"]
        hooks = spec.get("lifecycle", {})
        assert not {"initContainers", "postStart"} & {*pod["spec"], *spec, *hooks}, "this is not staged"
        self._pre_stop = hooks["preStop"]["exec"]["command"] if hooks else None
        self._name = sh(f"buildah from --pull-never --name={pod['metadata']['uid']} {spec['image']}")
        self._root = sh(f"buildah mount {self._name}")
        image = json.loads(sh(f"buildah inspect {self._name}"))["OCIv1"]["config"]
        security = pod["spec"].get("securityContext", {}) | spec.get("securityContext", {})
        environ = _variables(pod, links)
        words = spec.get("command") or image["Entrypoint"] + ([] if "args" in spec else image["Cmd"])
        words = [_expanded(word, environ) for word in words + spec.get("args", [])]
        self._directory = spec.get("workingDir") or image.get("WorkingDir") or "/"
        self._as_user = [
            "/usr/bin/setpriv", *_identity(security, image["User"]), "--no-new-privs", "--bounding-set=-all",
            "/usr/bin/env", "-i", "HOME=/", f"HOSTNAME={pod['metadata']['name']}", *image["Env"],
            *(f"{name}={value}" for name, value in environ.items()),
        ]  # fmt: skip
        script = [f"cd {self._root}; hostname {pod['metadata']['name']}; mount -t proc proc proc", _DEVICES]
        script += [f"touch etc/{name}; mount --bind {files}/{name} etc/{name}" for name in ("hosts", "resolv.conf")]
        for mount in sorted(spec.get("volumeMounts", []), key=lambda mount: mount["mountPath"]):
            assert "subPath" not in mount, "this is not staged"
            volume = volumes[mount["name"]]
            mode = "ro" if mount.get("readOnly") or (volume / "..data").exists() else "rw"
            # In Debian, this is an absolute link, which would lead out of the root.
            target = re.sub("^/var/run/", "/run/", mount["mountPath"])
            script.append(f"mkdir -p .{target}; mount --bind -o {mode} {volume} .{target}")
        if security.get("readOnlyRootFilesystem"):
            script.append("mount -o remount,bind,ro .")
        script.append(f"exec unshare --root=. --wd={self._directory} {shlex.join(self._as_user + words)}")
        command = "nsenter", f"--net=/run/netns/{pod['status']['podIP']}", "unshare", "--mount", "--uts", "--pid"
        self.process = subprocess.Popen(
            [*command, "--fork", "sh", "-ec", "\n".join(script)], stdin=subprocess.DEVNULL, stdout=log, stderr=log
        )

    def command(self, words: list[str]) -> list[str]:
        """Return a command that runs in this container."""
        return ["nsenter", "--all", "--root", "--wd", f"--target={self._first_process()}", *self._as_user, *words]

    def stop(self, grace_s: float) -> int:
        """End the container if it runs, and remove it. Return its exit status."""
        deadline = time.monotonic() + grace_s
        if self._pre_stop and self.process.poll() is None:
            with suppress(OSError, ValueError, subprocess.TimeoutExpired):
                # The hook ends with the container. If it were killed here, nobody would reap its child.
                subprocess.Popen(self.command(self._pre_stop), stdin=subprocess.DEVNULL).wait(grace_s)
        for number, wait_s in ((signal.SIGTERM, max(2, deadline - time.monotonic())), (signal.SIGKILL, None)):
            if self.process.poll() is None:
                with suppress(OSError, ValueError):
                    os.kill(self._first_process(), number)
                with suppress(subprocess.TimeoutExpired):
                    self.process.wait(wait_s)
        sh(f"buildah rm {self._name}")
        return self.process.returncode if self.process.returncode >= 0 else 128 - self.process.returncode

    def _first_process(self) -> int:
        return int(Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text())


def _identity(security: Any, of_image: str) -> list[str]:
    user, _, group = of_image.partition(":")
    if "runAsUser" in security:
        user = security["runAsUser"]
        group = ""
    assert int(user) != 0, "a pod would run as root"
    group = security.get("runAsGroup", group or 0)
    return [f"--reuid={user}", f"--regid={group}", f"--groups={security.get('fsGroup', group)}"]


def _variables(pod: Any, links: dict[str, str]) -> dict[str, str]:
    environ = dict(links)
    for one in pod["spec"]["containers"][0].get("env", []):
        source = one.get("valueFrom")
        environ[one["name"]] = field_of(pod, source["fieldRef"]) if source else _expanded(one.get("value", ""), environ)
    return environ


def _expanded(text: str, environ: dict[str, str]) -> str:
    return re.sub(r"\$\$|\$\((\w+)\)", lambda found: environ.get(found[1], found[0]) if found[1] else "$", text)
