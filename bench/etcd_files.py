"""Time and memory of moves between etcd and coord by files, beside etcd's own commands.

    python bench/etcd_files.py --keys 1000000

A coord is filled. Its data goes to a real etcd, and from there into two other coords, one new and one that runs. After
each step, both sides must have equal keys and values. It needs `etcd`, `etcdctl` and, from etcd 3.6 on, `etcdutl`:
`make clients ARGS=etcd-files-newest` builds them in `build/clients/etcdctl`, which `--programs` takes.

Memory is the peak of the command. Behind a `+` is what the peak of the node rose by, which also counts pages of its
files that the system can take back.

Beside each command on a coord node, one client puts a key every 5 ms. The last columns are the 99th percentile of what
it waited, and the longest. The first line has them for a node at rest.
"""

from __future__ import annotations

import argparse
import hashlib
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from pathlib import Path

import grpc  # type: ignore[import-untyped]

import coord
from coord.etcd.encoding.protobuf import read, write
from launcher import SERVE, Server, single_etcd

MIB = 1 << 20
PAGE_KEYS = 10_000
PUTS = 5_000
MESSAGE_BYTES_MAX = 1 << 30
PAUSE_S = 0.005
LOOK_S = 0.02
START_S = 600.0
BESIDE = b"beside"


class Writer:
    """Puts a key again and again during the block, and notes how long each put took."""

    def __init__(self, node: Server | None) -> None:
        self.node = node if node is not None and node.program == SERVE else None
        self.waits_s: list[float] = []
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Writer:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._thread.join()

    def _run(self) -> None:
        if self.node is None:
            return
        with coord.connect_sync(self.node.endpoint, timeout=60) as client:
            while not self._is_over.wait(PAUSE_S):
                began = time.monotonic()
                client.put(BESIDE, b"x")
                self.waits_s.append(time.monotonic() - began)
            client.delete(BESIDE)

    def __str__(self) -> str:
        if not self.waits_s:
            return ""
        waits = sorted(self.waits_s)
        return f"{waits[len(waits) * 99 // 100] * 1000:8.1f} ms {waits[-1] * 1000:8.1f} ms"


def measure(what: str, command: Sequence[str], node: Server | None = None) -> None:
    """Run a command, and print its time and memory."""
    before = peak_bytes(node.pid) if node else 0
    peak = 0
    ended = 0
    with Writer(node) as writer, tempfile.TemporaryFile() as complaint:
        began = time.monotonic()
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=complaint)
        while not ended:
            # The peak that the system reports at the end is also that of this program.
            peak = max(peak, peak_bytes(process.pid))
            time.sleep(LOOK_S)
            ended, status, usage = os.wait4(process.pid, os.WNOHANG)
        took_s = time.monotonic() - began
        if status:
            complaint.seek(0)
            sys.exit(f"{' '.join(command)}: {complaint.read().decode()[-2000:]}")
    memory = f"{peak // MIB} MiB"
    if node is not None:
        memory += f" + {(peak_bytes(node.pid) - before) // MIB} MiB"
    cpu_s = usage.ru_utime + usage.ru_stime
    print(f"{what:36} {took_s:7.1f} s {cpu_s:7.1f} s {memory:>18} {writer}", flush=True)


def peak_bytes(pid: int) -> int:
    """Return the most memory that a process has had, or 0 if it has ended."""
    found = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(found[1]) * 1024 if found else 0


def ranged(channel: grpc.Channel, start: bytes, limit: int) -> list[list[object]]:
    ask = channel.unary_unary("/etcdserverpb.KV/Range")
    _, pairs, *_ = read("RangeResponse", ask(write("RangeRequest", [start, b"\0", limit]), timeout=60))
    return list(pairs)


def digest(node: Server, *, is_whole: bool) -> tuple[int, str]:
    """Return how many keys there are, and a hash of keys and values; with `is_whole`, of their revisions too."""
    hashed = hashlib.sha256()
    count = 0
    start = b"\0"
    with grpc.insecure_channel(node.endpoint, [("grpc.max_receive_message_length", MESSAGE_BYTES_MAX)]) as channel:
        while pairs := ranged(channel, start, PAGE_KEYS):
            ours = [pair for pair in pairs if pair[0] != BESIDE]
            for pair in ours:
                hashed.update(repr(pair if is_whole else (pair[0], pair[4])).encode())
            count += len(ours)
            start = bytes(pairs[-1][0]) + b"\0"  # type: ignore[call-overload]
    return count, hashed.hexdigest()


def check(source: Server, target: Server, *, is_whole: bool = True) -> None:
    count, expected = digest(source, is_whole=is_whole)
    if (count, expected) != digest(target, is_whole=is_whole):
        sys.exit(f"{source.directory.name} and {target.directory.name} differ")
    print(
        f"{'':4}{source.directory.name} and {target.directory.name} have the same {count} keys and values", flush=True
    )


def fill(node: Server, keys: int, value_bytes: int) -> None:
    with coord.connect_sync(node.endpoint, timeout=60) as client:
        for start in range(0, keys, PUTS):
            numbers = range(start, min(keys, start + PUTS))
            client.put_many({f"key/{number:09}": os.urandom(value_bytes) for number in numbers})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--value-bytes", type=int, default=100)
    parser.add_argument("--programs", type=Path, help="the directory with etcd's programs; the PATH without it")
    parser.add_argument("--dir", help="where the data goes")
    chosen = parser.parse_args()

    def program(*names: str) -> str:
        places = [chosen.programs / name for name in names] if chosen.programs else []
        return next((str(place) for place in places if place.exists()), names[-1])

    etcdctl = program("etcdctl")
    restore = program("etcdutl", "etcdctl")
    own = [sys.executable, "-m", "coord"]
    with tempfile.TemporaryDirectory(dir=chosen.dir) as directory:
        first, new, running = (Server(Path(directory, name), name) for name in ("coord", "new-coord", "running-coord"))
        etcd = single_etcd(program("server", "etcd"), Path(directory, "etcd"), "--quota-backend-bytes=8000000000")
        nodes = (first, etcd, new, running)
        try:
            first.spawn()
            first.wait_ready(START_S)
            fill(first, chosen.keys, chosen.value_bytes)
            files = {name: f"{directory}/{name}.db" for name in ("saved", "exported", "etcd")}
            print(f"{'':36} {'time':>9} {'processor':>9} {'memory':>18} {'p99 of puts':>11} {'longest':>11}")
            measure("coord: nothing else", ["sleep", "5"], first)
            save = [etcdctl, "snapshot", "save"]
            measure("coord: etcdctl snapshot save", [*save, files["saved"], f"--endpoints={first.endpoint}"], first)
            exporting = [*own, "export", f"--etcd={files['exported']}", f"--endpoints={first.endpoint}"]
            measure("coord: coord export --etcd", exporting, first)
            founding = [f"--name={etcd.name}", f"--data-dir={etcd.data}"]
            founding += [
                f"--initial-cluster={etcd.name}={etcd.peer_url}",
                f"--initial-advertise-peer-urls={etcd.peer_url}",
            ]
            measure("etcd: etcd's own restore", [restore, "snapshot", "restore", files["exported"], *founding])
            etcd.spawn()
            etcd.wait_ready(START_S)
            check(first, etcd)
            measure("etcd: etcdctl snapshot save", [*save, files["etcd"], f"--endpoints={etcd.endpoint}"], etcd)
            founding = [f"--name={new.name}", f"--data-dir={new.data}", f"--initial-advertise-peer-urls={new.peer_url}"]
            new.directory.mkdir()
            measure("coord: coord snapshot restore", [*own, "snapshot", "restore", files["etcd"], *founding])
            new.spawn()
            new.wait_ready(START_S)
            check(etcd, new)
            new.stop()
            running.spawn()
            running.wait_ready(START_S)
            importing = [*own, "import", files["etcd"], f"--endpoints={running.endpoint}"]
            measure("coord: coord import, while it runs", importing, running)
            check(etcd, running, is_whole=False)
        finally:
            for node in nodes:
                if node.process is not None:
                    node.kill()


if __name__ == "__main__":
    main()
