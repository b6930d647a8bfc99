"""The sides of a comparison: three nodes of coord and three of etcd."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

from attrs import define, field

import coord
import secured
from cluster import HOST, READY_TIMEOUT_S, STOP_TIMEOUT_S, free_port, metrics
from interpreter import describe
from load import cpu_s

BENCH = Path(__file__).parent
BUILT = BENCH.parent / "build"
NODES = 3
QUOTA_BYTES = 8 << 30
"""The quota of every node. It is large enough that no row ends in an alarm."""
CLEAR_PEAK = "5"
"""Written to /proc/PID/clear_refs, this restarts the measurement of peak memory."""
MEMORY_FILE_SYSTEMS = {"tmpfs", "ramfs"}


@define(eq=False)
class Member:
    """A node of either side, which can be killed and started again on its data."""

    command: list[str]
    """The command without the cluster's flags."""
    endpoint: str
    peer_url: str
    name: str
    log: Path
    process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        assert self.process is not None
        return self.process.pid

    def start(self, initial_cluster: str) -> None:
        with self.log.open("ab") as log:
            flags = [
                f"--name={self.name}",
                f"--listen-client-urls={secured.scheme()}://{self.endpoint}",
                f"--advertise-client-urls={secured.scheme()}://{self.endpoint}",
                f"--listen-peer-urls={self.peer_url}",
                f"--initial-advertise-peer-urls={self.peer_url}",
                f"--initial-cluster={initial_cluster}",
                f"--quota-backend-bytes={QUOTA_BYTES}",
                "--log-level=error",
                *secured.node_flags(),
            ]
            self.process = subprocess.Popen([*self.command, *flags], stdout=log, stderr=log)

    def kill(self) -> None:
        assert self.process is not None
        self.process.kill()
        self.process.wait()

    def stop(self) -> None:
        if self.process is None or self.process.poll() is not None:
            return
        self.process.send_signal(signal.SIGTERM)
        try:
            self.process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.kill()


@define(eq=False)
class ClusterSide:
    """Three nodes with etcd's flags, which both systems accept."""

    name: str
    version: str
    load: list[str]
    """The program that loads it."""
    grpc_load: list[str]
    """The same with etcd's client."""
    members: list[Member]
    ready_path: str

    @property
    def pids(self) -> list[int]:
        return [member.pid for member in self.members]

    @property
    def _initial_cluster(self) -> str:
        return ",".join(f"{member.name}={member.peer_url}" for member in self.members)

    def start(self) -> None:
        for member in self.members:
            member.start(self._initial_cluster)
        for member in self.members:
            self._wait_ready(member)

    def stop(self) -> None:
        for member in self.members:
            member.stop()

    def endpoints(self) -> str:
        """Return the endpoints, the leader's first. A single connection then goes to the leader."""
        leader = self.leader()
        others = [member.endpoint for member in self.members if member is not leader]
        return ",".join([leader.endpoint, *others])

    def leader(self) -> Member:
        deadline = time.monotonic() + READY_TIMEOUT_S
        while time.monotonic() < deadline:
            for member in self.members:
                try:
                    if metrics(member.endpoint)[f"{self.name}_server_is_leader"]:
                        return member
                except OSError:
                    continue
            time.sleep(0.05)
        raise TimeoutError(f"{self.name}: nobody leads after {READY_TIMEOUT_S:g} s; see {self.members[0].log.parent}")

    def restart(self, member: Member) -> None:
        member.start(self._initial_cluster)
        self._wait_ready(member)

    def _wait_ready(self, member: Member) -> None:
        deadline = time.monotonic() + READY_TIMEOUT_S
        while time.monotonic() < deadline:
            assert member.process is not None
            if member.process.poll() is not None:
                raise RuntimeError(f"{self.name}: {member.name} has ended: {member.log.read_text()[-2000:]}")
            try:
                page = f"{secured.scheme()}://{member.endpoint}{self.ready_path}"
                with urllib.request.urlopen(page, timeout=1, context=secured.for_pages()):
                    return
            except OSError:
                time.sleep(0.05)
        raise TimeoutError(f"{self.name}: {member.name} is not ready after {READY_TIMEOUT_S:g} s; see {member.log}")


def coord_side(directory: Path, python: str = sys.executable) -> ClusterSide:
    command = [python, "-m", "coord", "serve"]
    load = [python, str(BENCH / "coordload.py")]
    etcdload = [str(BUILT / "etcdload")]
    version = f"{coord.__version__} ({described()}), {describe(python)}"
    return ClusterSide("coord", version, load, etcdload, members_in(directory / "coord", command), "/readyz")


def etcd_side(directory: Path) -> ClusterSide:
    build_etcd()
    program, load = str(BUILT / "etcd"), [str(BUILT / "etcdload")]
    version = output(program, "--version").splitlines()[0].rpartition(" ")[2]
    version = f"{version}, {output('go', 'version').split()[2]}"
    return ClusterSide("etcd", version, load, load, members_in(directory / "etcd", [program]), "/health")


def members_in(directory: Path, command: list[str]) -> list[Member]:
    directory.mkdir(parents=True)
    members = []
    for number in range(NODES):
        name = f"n{number + 1}"
        members.append(
            Member(
                [*command, f"--data-dir={directory / name}"],
                f"{HOST}:{free_port()}",
                f"{secured.scheme()}://{HOST}:{free_port()}",
                name,
                directory / f"{name}.log",
            )
        )
    return members


def missing() -> str:
    """Return what is missing for a comparison, or an empty string."""
    return "" if shutil.which("go") else "needs Go 1.21 or later, to build etcd and its client: https://go.dev/dl"


def build_etcd() -> None:
    """Build the etcd that `bench/etcdload/go.mod` names, and the program that loads it."""
    build_load()
    _build("etcd", "go.etcd.io/etcd/server/v3")


def build_load() -> None:
    """Build the program with etcd's client."""
    _build("etcdload", ".")


def _build(program: str, package: str) -> None:
    BUILT.mkdir(exist_ok=True)
    subprocess.run(["go", "build", "-o", str(BUILT / program), package], cwd=BENCH / "etcdload", check=True)


def output(*command: str) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True, cwd=BENCH).stdout.strip()


def described() -> str:
    """Return the measured commit, and whether the working tree has changes."""
    try:
        return output("git", "describe", "--always", "--dirty")
    except (OSError, subprocess.CalledProcessError):
        return "not from a checkout"


@define
class Usage:
    """What the processes of a side use: CPU time and peak memory since this object was made."""

    pids: list[int]
    _began_s: float = field(init=False)

    def __attrs_post_init__(self) -> None:
        for pid in self.pids:
            Path(f"/proc/{pid}/clear_refs").write_text(CLEAR_PEAK)
        self._began_s = sum(map(cpu_s, self.pids))

    def cpu_s(self) -> float:
        return sum(map(cpu_s, self.pids)) - self._began_s

    def peak_mib(self) -> float:
        """Return the sum of the peaks of resident memory. They can be at different times."""
        return sum(map(peak_mib, self.pids))


def peak_mib(pid: int) -> float:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM:")) / 1024


def machine(directory: Path) -> dict[str, object]:
    """Describe this machine."""
    cpus = [
        line.partition(":")[2].strip()
        for line in Path("/proc/cpuinfo").read_text().splitlines()
        if "model name" in line
    ]
    memory_kib = int(Path("/proc/meminfo").read_text().split()[1])
    return {
        "processors": f"{len(os.sched_getaffinity(0))} of {len(cpus)}, {cpus[0] if cpus else 'unknown'}",
        "memory_gib": round(memory_kib / (1 << 20), 1),
        "kernel": os.uname().release,
        "file_system": file_system(directory),
        "load_average": os.getloadavg()[0],
    }


def file_system(directory: Path) -> str:
    return output("stat", "--file-system", "--format=%T", str(directory.absolute()))


def no_disk(directory: Path) -> str:
    """Return why no writes can be measured in this directory, or an empty string."""
    if file_system(directory) not in MEMORY_FILE_SYSTEMS:
        return ""
    return f"{directory} is in memory, where a sync costs nothing: name a disk with --dir"
