"""The sides of a comparison: three nodes of coord and three of etcd."""

from __future__ import annotations

import os
import platform
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

from attrs import Factory, define, field

import coord
from harness import secured
from harness.cluster import HOST, STOP_TIMEOUT_S, leader_of, metrics
from launcher import Server, free_port
from load import cpu_s

BENCH = Path(__file__).parents[1]
BUILT = BENCH.parent / "build"
NODES = 3
QUOTA_BYTES = 8 << 30
"""The quota of every node. It is large enough that no row ends in an alarm."""
RETURN_TIMEOUT_S = 60.0
CLEAR_PEAK = "5"
"""Written to /proc/PID/clear_refs, this restarts the measurement of peak memory."""
MEMORY_FILE_SYSTEMS = {"tmpfs", "ramfs"}


@define(eq=False)
class ClusterSide:
    """Three nodes with etcd's flags, which both systems accept."""

    name: str
    version: str
    load: list[str]
    """The program that loads it."""
    grpc_load: list[str]
    """The same with etcd's client."""
    members: list[Server]
    system: str = field(default=Factory(lambda side: side.name, takes_self=True))
    """The first word of its metrics."""
    _relay_commands: list[list[str]] = field(factory=list)
    _relays: list[subprocess.Popen[bytes]] = field(factory=list)

    @property
    def pids(self) -> list[int]:
        return [member.pid for member in self.members]

    def start(self) -> None:
        self._relays = [subprocess.Popen(command) for command in self._relay_commands]
        for member in self.members:
            member.spawn()
        for member in self.members:
            member.wait_ready()

    def stop(self) -> None:
        for member in self.members:
            member.stop(STOP_TIMEOUT_S)
        for relay in self._relays:
            relay.kill()
            relay.wait()

    def endpoints(self) -> str:
        """Return the endpoints, the leader's first. A single connection then goes to the leader."""
        leader = self.leader()
        others = [member.endpoint for member in self.members if member is not leader]
        return ",".join([leader.endpoint, *others])

    def leader(self) -> Server:
        return leader_of(self.members, self.system)

    def restart(self, member: Server) -> None:
        """Start a killed member again.

        A member of etcd sometimes stays unhealthy after that. Its gap has been measured by then, so etcd gets a new
        cluster for the next pair. The same fault in coord ends the benchmark.
        """
        member.spawn()
        try:
            member.wait_ready(RETURN_TIMEOUT_S)
        except AssertionError as error:
            if self.system != "etcd":
                raise
            print(f"etcd gets a new cluster, because {member.name} is {error}", file=sys.stderr, flush=True)
            self.stop()
            for one in self.members:
                shutil.rmtree(one.data)
            self.start()

    def delay_syncs(self, delay_ms: float) -> None:
        """Make each sync take longer, from the next start on."""
        for member in self.members:
            member.wrapper = (sys.executable, str(BENCH / "harness" / "slow_disk.py"), str(delay_ms))

    def delay_links(self, round_trip_ms: float) -> None:
        """Put a relay before the peer port of each member. Call this before the first start."""
        direct = _initial_cluster(self.members)
        for member in self.members:
            member.advertised_port = free_port()
            self._relay_commands.append(relay_command(member.advertised_port, member.peer_port, round_trip_ms))
        for member in self.members:
            member.flags = tuple(_initial_cluster(self.members) if flag == direct else flag for flag in member.flags)

    def awaits_hash_check(self) -> bool:
        """Return True if its members save their events, and have not compared their states yet."""
        saved = [path.read_bytes() for member in self.members if (path := member.data / "events").exists()]
        return bool(saved) and not any(b"state.check.passed" in events for events in saved)

    def syncs(self) -> dict[int, tuple[float, float]]:
        """Return how often each process has synced its log and how many seconds that took, by its own metrics."""
        name = f"{self.system}_disk_wal_fsync_duration_seconds"
        pages = {member.pid: metrics(member.endpoint) for member in self.members}
        return {pid: (page[f"{name}_count"], page[f"{name}_sum"]) for pid, page in pages.items()}

    def sync_ms_since(self, before: dict[int, tuple[float, float]]) -> float | None:
        """Return the mean time of the syncs since `syncs` returned `before`, or None if there were none."""
        count = took_s = 0.0
        for pid, (count_now, took_now_s) in self.syncs().items():
            count_before, took_before_s = before.get(pid, (0.0, 0.0))
            count = count + count_now - count_before
            took_s = took_s + took_now_s - took_before_s
        return 1000 * took_s / count if count else None


def coord_side(directory: Path) -> ClusterSide:
    command = [sys.executable, "-m", "coord", "serve"]
    load = [sys.executable, str(BENCH / "run.py"), "coordload"]
    etcdload = [str(BUILT / "etcdload")]
    version = f"{coord.__version__} ({described()}), {described_python()}"
    return ClusterSide("coord", version, load, etcdload, members_in(directory / "coord", command, "/readyz"))


def earlier_side(directory: Path, revision: str, source: Path) -> ClusterSide:
    """Return coord with the nodes and the client of another commit, whose source is in `source`."""
    run = ["env", f"PYTHONPATH={source}", sys.executable]
    members = members_in(directory / "earlier", [*run, "-m", "coord", "serve"], "/readyz")
    load = [*run, str(BENCH / "run.py"), "coordload"]
    return ClusterSide("earlier", revision, load, [str(BUILT / "etcdload")], members, "coord")


def etcd_side(directory: Path) -> ClusterSide:
    build_etcd()
    program = str(BUILT / "etcd")
    load = [str(BUILT / "etcdload")]
    version = output(program, "--version").splitlines()[0].rpartition(" ")[2]
    version = f"{version}, {output('go', 'version').split()[2]}"
    return ClusterSide("etcd", version, load, load, members_in(directory / "etcd", [program], "/health"))


def members_in(directory: Path, command: list[str], ready_path: str, count: int = NODES) -> list[Server]:
    names = [f"n{number + 1}" for number in range(count)]
    members = [Server(directory / name, name, program=tuple(command), scheme=secured.scheme()) for name in names]
    flags = (_initial_cluster(members), f"--quota-backend-bytes={QUOTA_BYTES}", "--log-level=error")
    for member in members:
        member.flags = (*flags, *secured.node_flags())
        member.ready_path = ready_path
        member.ca_file = os.environ.get(secured.CA, "")
    return members


def _initial_cluster(members: list[Server]) -> str:
    return "--initial-cluster=" + ",".join(f"{member.name}={member.peer_url}" for member in members)


def relay_command(port: int, target_port: int, round_trip_ms: float) -> list[str]:
    """Return a command that forwards connections with a delay. It needs `build_load`."""
    ends = f"--endpoints={HOST}:{port},{HOST}:{target_port}"
    return [str(BUILT / "etcdload"), "--mode=relay", ends, f"--seconds={round_trip_ms / 2000}"]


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


def described_python() -> str:
    """Return Python's version, and whether it was built with PGO, without which coord takes up to a third more CPU."""
    is_optimised = "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "")
    return f"Python {platform.python_version()} {'with' if is_optimised else 'without'} PGO"


def described() -> str:
    """Return the measured commit, and whether the working tree has changes other than the recorded results."""
    try:
        changes = output("git", "diff", "HEAD", "--name-only", "--", ":/", ":!results.json")
        return output("git", "describe", "--always") + ("-dirty" if changes else "")
    except OSError, subprocess.CalledProcessError:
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
