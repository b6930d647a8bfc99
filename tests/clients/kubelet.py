"""A stand-in for the kubelet and the cluster's DNS. It runs pods as their manifests say, each in a network namespace.

It needs root, and mount and network namespaces of its own.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from itertools import count
from pathlib import Path
from typing import Any

from attrs import define, evolve, field

from .containers import Image, bind
from .manifests import NAMESPACE, command_of
from .tools import TIMEOUT_S, run

_NUMBERS = count(2)


def make_network(scratch: Path) -> None:
    """Make the bridge that pods are connected to. Names come from a file, also for this process."""
    run("ip", "link", "set", "lo", "up")
    run("ip", "link", "add", "name", "pods", "up", "type", "bridge")
    run("ip", "address", "add", "10.244.0.1/24", "dev", "pods")
    for name, text in (("hosts", "127.0.0.1 localhost\n"), ("resolv.conf", "nameserver 127.0.0.1\n")):
        (scratch / name).write_text(text)
        run("mount", "--bind", str(scratch / name), f"/etc/{name}")


def publish(names: list[tuple[str, str]]) -> None:
    """Make these pairs of an address and a name the only ones."""
    Path("/etc/hosts").write_text("".join(f"{pair[0]} {pair[1]}\n" for pair in [("127.0.0.1", "localhost"), *names]))


def searched(name: str) -> list[str]:
    """Return the forms in which a pod finds a name of its own namespace."""
    return [
        f"{name}{suffix}" for suffix in ("", f".{NAMESPACE}", f".{NAMESPACE}.svc", f".{NAMESPACE}.svc.cluster.local")
    ]


@define(eq=False)
class Pod:
    """A pod with one container. `volumes` has the directory of each volume. Each new pod has another address."""

    name: str
    spec: Any
    image: Image
    volumes: dict[str, Path]
    scratch: Path
    number: int = field(factory=lambda: next(_NUMBERS))
    process: subprocess.Popen[bytes] = field(init=False)
    _root: Path = field(init=False)

    def __attrs_post_init__(self) -> None:
        security = self.spec["securityContext"]
        self.image = evolve(self.image, user=f"{security['runAsUser']}:{security['runAsGroup']}")
        self._root, _ = self.image.mount(self.scratch)
        for name in ("hosts", "resolv.conf"):
            bind(Path("/etc", name), self._root, f"/etc/{name}")
        for mount in self.container["volumeMounts"]:
            if not (volume := self.volumes[mount["name"]]).exists():
                (volume / "lost+found").mkdir(0o700, parents=True)
                os.chown(volume, 0, security["fsGroup"])
                volume.chmod(0o2775)
            bind(volume, self._root, mount["mountPath"])
        if self.container["securityContext"]["readOnlyRootFilesystem"]:
            run("mount", "-o", "remount,bind,ro", str(self._root))
        self._network.touch()
        run("unshare", f"--net={self._network}", "ip", "link", "set", "lo", "up")
        link = f"pod{self.number}"
        run("ip", "link", "add", "name", link, "type", "veth", "peer", "name", "eth0", "netns", str(self._network))
        run("ip", "link", "set", link, "master", "pods", "up")
        run(*self._inside, "ip", "address", "add", f"{self.address}/24", "dev", "eth0")
        run(*self._inside, "ip", "link", "set", "eth0", "up")

    @property
    def container(self) -> Any:
        return self.spec["containers"][0]

    @property
    def address(self) -> str:
        return f"10.244.0.{self.number}"

    @property
    def log_path(self) -> Path:
        return self.scratch / f"{self.name}.log"

    @property
    def _network(self) -> Path:
        return self.scratch / f"network{self.number}"

    @property
    def _inside(self) -> tuple[str, ...]:
        return "nsenter", f"--net={self._network}"

    def start(self) -> None:
        """Start the container."""
        command = self.image.command(self._root, *command_of(self.container, self.name))
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen([*self._inside, *command], stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def execute(self, *words: str) -> str:
        """Do what `kubectl exec` does."""
        return run(*self._inside, *self.image.command(self._root, words, command_of(self.container, self.name)[1]))

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        """Send a signal to the container's first process, and return its exit status."""
        os.kill(int(run("pgrep", "--parent", str(self.process.pid))), number)
        return self.process.wait(TIMEOUT_S)

    def delete(self) -> None:
        """Stop the container, and take the address away."""
        if self.process.poll() is None:
            assert self.stop() == 0, f"{self.name} does not end cleanly"
        run("ip", "link", "delete", f"pod{self.number}")

    def lose_host(self) -> None:
        """End as in a power cut: nobody learns that the connections are gone."""
        run("ip", "link", "set", f"pod{self.number}", "down")
        self.stop(signal.SIGKILL)

    def port(self, name: str) -> int:
        return int(next(port["containerPort"] for port in self.container["ports"] if port["name"] == name))

    def passes(self, probe: str) -> bool:
        """Return whether a probe of the manifest passes, such as "readiness"."""
        assert self.process.poll() is None, f"{self.name} has ended with status {self.process.returncode}"
        spec = self.container[f"{probe}Probe"]
        connection = HTTPConnection(self.address, self.port(spec["httpGet"]["port"]), timeout=spec["timeoutSeconds"])
        with suppress(OSError, HTTPException), closing(connection):
            connection.request("GET", spec["httpGet"]["path"])
            return 200 <= connection.getresponse().status < 400
        return False


def write_secret(volume: Path, files: dict[str, bytes], mode: int, group: int) -> None:
    """Write a Secret as the kubelet does: all files change at once, by one link."""
    version = volume / f"..{next(_NUMBERS)}"
    version.mkdir(0o755, parents=True)
    for name, content in files.items():
        (version / name).write_bytes(content)
        (version / name).chmod(mode)
        os.chown(version / name, 0, group)
        with suppress(FileExistsError):
            (volume / name).symlink_to(f"..data/{name}")
    old = (volume / "..data").resolve()
    (volume / "..new").symlink_to(version.name)
    (volume / "..new").rename(volume / "..data")
    if old.name != "..data":
        shutil.rmtree(old)
