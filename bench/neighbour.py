"""Measures the rate of locks of one team, alone and beside a second team, on coord and on etcd.

    make bench NAME=neighbour ARGS=--check
    make bench NAME=neighbour ARGS="--rows lists --sides coord --pairs 3 --seconds 1"   a quick try

The second team has filled its 100 MiB. In the row `lists`, it lists 10 000 keys in eight loops, and has no limits. In
the row `all`, it also rewrites a key of 100 KiB, adds such keys, and leaks leases and watches, each in a loop. There it
has the limits of docs/users.md; etcd has none to set. Its three connections go to the three nodes, and no loop pauses
after a refusal. Both teams use the client of their side. In the rows `grpc-*`, the second team uses etcd's on coord.

Each sample beside the second team follows one without it, and the median of the ratios counts.
"""

from __future__ import annotations

import argparse
import json
import os
import shlex
import subprocess
import sys
import tempfile
import time
import urllib.request
from base64 import b64encode
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any, Final

from harness import sides
from harness.sides import ClusterSide

ROWS: Final = ("lists", "grpc-lists", "all", "grpc-all")
"""Those without limits come first."""
QUOTA: Final = "quota set shop/ --bytes 100Mi --keys 100000"
LIMITS: Final = "user limit shop --requests 100 --write-bytes 16Ki --leases 200 --watches 200 --connections 100"
KEPT_MIN: Final = 0.7
PASSWORD: Final = "secret"
SETTLE_S: Final = 2.0
"""What a user may do at once is used up by then."""


def post(side: ClusterSide, path: str, token: str = "", **body: Any) -> Any:
    headers = {"Content-Type": "application/json"} | ({"Authorization": token} if token else {})
    request = urllib.request.Request(f"http://{side.leader().endpoint}/v3/{path}", json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request, timeout=120) as answer:
        return json.load(answer)


def as_root(side: ClusterSide, line: str) -> None:
    flags = [f"--endpoints={side.endpoints()}", f"--user=root:{PASSWORD}", "--profile=", "--command-timeout=60s"]
    subprocess.run([sys.executable, "-m", "coord", *shlex.split(line), *flags], check=True, capture_output=True)


def start_load(side: ClusterSide, program: list[str], user: str, mode: str, *flags: str) -> subprocess.Popen[str]:
    command = [*program, f"--endpoints={side.endpoints()}", f"--mode={mode}", *flags]
    environ = os.environ | {"BENCH_USER": user, "BENCH_PASSWORD": PASSWORD}
    # etcd's client logs each refusal.
    errors = subprocess.DEVNULL if user == "shop" else None
    return subprocess.Popen(command, env=environ, stdout=subprocess.PIPE, stderr=errors, text=True)


def report_of(load: subprocess.Popen[str]) -> Any:
    printed, _ = load.communicate()
    if load.returncode:
        sys.exit(f"{shlex.join(map(str, load.args))} has failed")  # type: ignore[arg-type]
    return json.loads(printed)


def prepare(side: ClusterSide) -> None:
    """Give each team a user with a prefix, and let the second fill its space."""
    for name in ("root", "bench", "shop"):
        post(side, "auth/user/add", name=name, password=PASSWORD)
        post(side, "auth/role/add", name=name)
        post(side, "auth/user/grant", user=name, role=name)
    for name in ("bench", "shop"):
        keys = {"key": _base64(f"{name}/"), "range_end": _base64(f"{name}0")}
        post(side, "auth/role/grant", name=name, perm={"permType": "READWRITE"} | keys)
    post(side, "auth/enable")
    if side.name == "coord":
        as_root(side, QUOTA)
    report_of(start_load(side, side.grpc_load, "shop", "neighbour-fill"))


def _base64(text: str) -> str:
    return b64encode(text.encode()).decode()


def locks(side: ClusterSide, seconds: float) -> Any:
    return report_of(start_load(side, side.load, "bench", "lock", f"--seconds={seconds}"))


def pair(side: ClusterSide, row: str, seconds: float) -> tuple[Any, Any]:
    """Return the reports of the first team, alone and beside the second."""
    alone = locks(side, seconds)
    program = side.grpc_load if row.startswith("grpc-") else side.load
    mode = "neighbour-lists" if row.endswith("lists") else "neighbour"
    with start_load(side, program, "shop", mode, "--conns=3", "--seconds=3600") as second:
        try:
            assert second.stdout is not None
            second.stdout.readline()
            time.sleep(SETTLE_S)
            beside = locks(side, seconds)
            if second.poll() is not None:
                sys.exit(f"the second team has failed on {side.name}")
        finally:
            second.kill()
    if side.name == "etcd" and mode == "neighbour":
        # Or its store would be full after some pairs.
        token = post(side, "auth/authenticate", name="root", password=PASSWORD)["token"]
        deleted = post(side, "kv/deleterange", token, key=_base64("shop/more/"), range_end=_base64("shop/more0"))
        post(side, "kv/compaction", token, revision=deleted["header"]["revision"], physical=True)
    time.sleep(1)
    return alone, beside


def measure(row: str, chosen: list[ClusterSide], pairs: int, seconds: float) -> bool:
    """Print a row. Return True if coord meets its target, and the first team has seen no error."""
    samples = [[pair(side, row, seconds) for side in chosen] for _ in range(pairs)]
    is_met = True
    for side, found in zip(chosen, zip(*samples, strict=True), strict=True):
        kept = sorted(beside["ops_per_s"] / alone["ops_per_s"] for alone, beside in found)
        rates = "".join(f"{median(one[place]['ops_per_s'] for one in found):10.0f}" for place in (0, 1))
        errors = sum(beside["errors"] for _, beside in found)
        p99_ms = median(beside["p99_ms"] for _, beside in found)
        spread = f"{kept[0]:.0%} to {kept[-1]:.0%}"
        print(f"{row:12}{side.name:6}{rates}{median(kept):10.0%}{spread:>14}{p99_ms:10.1f}{errors:8}", flush=True)
        # A node slows only a team that has limits.
        kept_min = KEPT_MIN if row.endswith("all") else 0
        is_met &= side.name != "coord" or (median(kept) >= kept_min and not errors)
    return is_met


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", default=",".join(ROWS))
    parser.add_argument("--sides", choices=("coord", "etcd", "both"), default="both")
    parser.add_argument("--pairs", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=3.0, help="of each sample")
    parser.add_argument("--dir", type=Path, default=sides.BUILT, help="for the nodes' data")
    parser.add_argument("--check", action="store_true", help=f"fail if coord keeps less than {KEPT_MIN:.0%}% in *all")
    options = parser.parse_args()
    if unknown := set(options.rows.split(",")) - set(ROWS):
        parser.error(f"no such row: {', '.join(sorted(unknown))}; there are {', '.join(ROWS)}")
    options.dir.mkdir(exist_ok=True)
    if problem := sides.missing() or sides.no_disk(options.dir):
        sys.exit(problem)
    sides.build_load()
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="neighbour-", dir=options.dir)))
        makers = {"coord": sides.coord_side, "etcd": sides.etcd_side}
        both = [make(directory) for name, make in makers.items() if options.sides in (name, "both")]
        for side in both:
            stack.callback(side.stop)
            side.start()
            prepare(side)
            print(side.name, side.version)
        print(sides.machine(directory))
        print(
            f"{'locks a second':18}{'alone':>10}{'beside':>10}{'kept':>10}{'of pairs':>14}{'p99 ms':>10}{'errors':>8}"
        )
        met = []
        for row in (row for row in ROWS if row in options.rows.split(",")):
            chosen = [side for side in both if side.name == "coord" or not row.startswith("grpc-")]
            if row.endswith("all") and both[0].name == "coord":
                as_root(both[0], LIMITS)
            met.append(measure(row, chosen, options.pairs, options.seconds))
    return int(options.check and not all(met))


if __name__ == "__main__":
    sys.exit(main())
