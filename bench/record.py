"""Runs the benchmarks that the manual quotes, and keeps their results in `bench/results.json`.

    make bench NAME=record                             all of them; needs a quiet machine, and root for `spread_reads`
    make bench NAME=record ARGS="commands neighbour"   some

`make docs` then writes the results into the pages. A result has its command, the commit and the machine.
"""

from __future__ import annotations

import argparse
import json
import shlex
import subprocess
import sys
from typing import Any, Final

import coord
from harness import sides
from harness.rows import ROWS

RESULTS: Final = sides.BENCH / "results.json"
_ALONE: Final = [row.name for row in ROWS if row.clients == 1 and row.unit == "/s"]
_OTHERS: Final = [row.name for row in ROWS if row.name not in _ALONE]
_EARLIER: Final = "4a0dd4fe"
"""The commit of the previous release, 2.0."""
COMMANDS: Final = {
    "side_by_side": f"side_by_side.py --rows {','.join(_OTHERS)} --seconds 0.7 --pairs 5 --earlier {_EARLIER} "
    "--no-context",
    "one_caller": f"side_by_side.py --rows {','.join(_ALONE)} --seconds 5 --pairs 6 --no-context",
    "neighbour": "neighbour.py",
    "commands": f"commands.py {_EARLIER}",
    "spread_reads": "spread_reads.py --cpus 0.2 --pairs 3 --seconds 2 --keys 2000",
    "dns_queries": "dns_queries.py",
    "sizing": "sizing.py",
    "rolling": "failover.py --rolling 2 --clients 10",
    "clients": "clients.py --sides asyncio,threads,aetcd,kazoo,redis --rounds 3 --seconds 0.7 --rows put-1000,get-1000",
    "counters": "clients.py --sides threads,kazoo,redis-threads --rows count-1,count-100,count-8x1 "
    "--rounds 3 --seconds 3",
    "one_thread": "clients.py --sides threads,etcd3,kazoo,redis-threads --rows put-1,get-1,lock --rounds 6 --seconds 5",
    "wide": f"wide.py --earlier {_EARLIER}",
}
REPEATED: Final = "one_caller", "one_thread"
"""A lone caller waits for each response, so its rate follows every change of the host's latency. These benchmarks
therefore take a minute for each comparison, and run twice. The manual shows a range where the two runs disagree."""


def run(command: str) -> dict[str, Any]:
    """Return the result of a benchmark: what it has printed, or for the comparison with etcd its samples."""
    program, *arguments = shlex.split(command)
    result = {
        "command": f"bench/{command}",
        "release": coord.__version__,
        "commit": sides.described(),
        "python": sides.described_python(),
        "machine": sides.machine(sides.BUILT),
    }
    line = [sys.executable, str(sides.BENCH / program), *arguments]
    if program != "side_by_side.py":
        done = subprocess.run(line, stdout=subprocess.PIPE, text=True, check=False)
        print(done.stdout)  # it says which limit was missed
        done.check_returncode()
        return result | {"output": done.stdout.splitlines()}
    samples = sides.BUILT / "side_by_side.json"  # it keeps the finished rows if a later one fails
    subprocess.run([*line, f"--json={samples}"], check=True)
    return {**result, **json.loads(samples.read_text())}


def as_json(value: Any, indent: str = "") -> str:
    """Return JSON in which each item of a list takes one line, so that a diff shows the rows that have changed."""
    inner = indent + " "
    if value and isinstance(value, dict):
        lines = (f"{inner}{json.dumps(key)}: {as_json(item, inner)}" for key, item in value.items())
        return "{\n" + ",\n".join(lines) + f"\n{indent}}}"
    if value and isinstance(value, list):
        lines = (inner + json.dumps(item, ensure_ascii=False) for item in value)
        return "[\n" + ",\n".join(lines) + f"\n{indent}]"
    return json.dumps(value, ensure_ascii=False)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="name", help=f"of {', '.join(COMMANDS)}")
    options = parser.parse_args()
    if unknown := set(options.names) - COMMANDS.keys():
        parser.error(f"no such benchmark: {', '.join(sorted(unknown))}; there are {', '.join(COMMANDS)}")
    sides.BUILT.mkdir(exist_ok=True)
    results = json.loads(RESULTS.read_text()) if RESULTS.exists() else {}
    for name in options.names or COMMANDS:
        results[name] = run(COMMANDS[name])
        if name in REPEATED:
            results[name]["second_run"] = run(COMMANDS[name])
        RESULTS.write_text(as_json(results) + "\n")


if __name__ == "__main__":
    main()
