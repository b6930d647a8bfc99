"""Three nodes that are started from a shell survive the loss of one, and refuse to write without two.

The tests of the manual's pages use this file's `Shell` too.
"""

from __future__ import annotations

import json
import os
import re
import selectors
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from datetime import datetime
from pathlib import Path
from textwrap import dedent
from typing import Any

import pytest

from bench.launcher import free_port

pytestmark = pytest.mark.slow

PORTS = ("7379", "7380", "17379", "17380", "27379", "27380")
PORT = re.compile(r"\b(?:[12]?7379|[12]?7380)\b")
SECTION = re.compile(r"^## (.+)$", re.MULTILINE)
BLOCK = re.compile(r"^```sh\n(.*?)^```", re.MULTILINE | re.DOTALL)
BLOCK_TIMEOUT_S = 120.0
Said = list[str]
STEPS = {
    "Define the nodes": [
        r"""
        export COORD_ENDPOINTS=127.0.0.1:7379,127.0.0.1:17379,127.0.0.1:27379
        export COORD_COMMAND_TIMEOUT=20s COORD_DIAL_TIMEOUT=20s # a node needs a moment to start
        cluster=n1=http://127.0.0.1:7380,n2=http://127.0.0.1:17380,n3=http://127.0.0.1:27380

        node() { # node NAME CLIENTS PEERS: run it, its log in NAME.log, its process id in CLIENTS.pid
          coord serve --name $1 --data-dir $1 --initial-cluster $cluster --log-format json \
            --listen-client-urls http://$2 --listen-peer-urls http://$3 2>> $1.log &
          echo $! > $2.pid
        }
        """,
    ],
    "Start one node of three": [
        """
        node n1 127.0.0.1:7379 127.0.0.1:7380
        coord endpoint status --endpoints 127.0.0.1:7379 > /dev/null # waits until n1 answers
        coord put greeting hello --command-timeout 5s
        """,
        """
        grep peer.link.failed n1.log
        """,
        r"""
        coord endpoint status --endpoints 127.0.0.1:7379 -w jsonl |
          grep -o '"raft_term":[0-9]*\|"errors":.*'
        """,
    ],
    "Start the second node": [
        """
        node n2 127.0.0.1:17379 127.0.0.1:17380
        coord put greeting hello
        """,
        """
        grep -h -e raft.election -e raft.vote -e raft.role.changed n1.log n2.log
        """,
        """
        coord put greeting 'hello from n1' --endpoints 127.0.0.1:7379
        coord get greeting --endpoints 127.0.0.1:17379
        """,
    ],
    "Start the third node": [
        """
        node n3 127.0.0.1:27379 127.0.0.1:27380
        coord get greeting --endpoints 127.0.0.1:27379
        coord member list -w table
        coord endpoint status -w table
        """,
    ],
    "Kill the leader": [
        """
        leader=$(coord endpoint status | awk -F', ' '$5 == "true" {print $1}')
        kill -9 $(cat $leader.pid)
        coord put greeting 'hello again'
        coord get greeting
        """,
        """
        case $leader in
          *:7379) node n1 127.0.0.1:7379 127.0.0.1:7380 ;;
          *:17379) node n2 127.0.0.1:17379 127.0.0.1:17380 ;;
          *:27379) node n3 127.0.0.1:27379 127.0.0.1:27380 ;;
        esac
        coord get greeting --endpoints $leader
        coord endpoint status
        """,
    ],
    "Kill two of three": [
        """
        kill -9 $(cat 127.0.0.1:17379.pid) $(cat 127.0.0.1:27379.pid)
        export COORD_ENDPOINTS=127.0.0.1:7379
        coord get greeting --command-timeout 3s
        coord put greeting lost --command-timeout 3s
        """,
        """
        coord get greeting --consistency s
        """,
    ],
    "Start them again": [
        """
        node n2 127.0.0.1:17379 127.0.0.1:17380
        node n3 127.0.0.1:27379 127.0.0.1:27380
        export COORD_ENDPOINTS=127.0.0.1:7379,127.0.0.1:17379,127.0.0.1:27379
        coord put greeting 'still here'
        for each in ${COORD_ENDPOINTS//,/ }; do coord get greeting --endpoints $each; done
        coord endpoint hashkv
        """,
        """
        kill $(cat 127.0.0.1:7379.pid) $(cat 127.0.0.1:17379.pid) $(cat 127.0.0.1:27379.pid)
        wait
        """,
    ],
}
"""The blocks of commands in each step."""


class Shell:
    """A bash in an empty directory. The page's ports are replaced by free ones."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.ports = {port: str(free_port()) for port in PORTS}
        binaries = directory / "bin"
        binaries.mkdir()
        command = binaries / "coord"
        command.write_text(f'#!/bin/sh\nexec {sys.executable} -W error -m coord "$@"\n')
        command.chmod(0o755)
        environ = {name: value for name, value in os.environ.items() if not name.startswith("COORD_")}
        environ["PATH"] = f"{binaries}:{environ['PATH']}"
        self.bash = subprocess.Popen(
            ["bash"], cwd=directory, env=environ, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT, process_group=0,
        )  # fmt: skip
        self.took_s = 0.0

    def run(self, block: str) -> str:
        """Run the commands of a block, and return their output."""
        assert self.bash.stdin is not None
        assert self.bash.stdout is not None
        mark = f"-- done {time.monotonic_ns()} --"
        script = PORT.sub(lambda match: self.ports[match[0]], block)
        started = time.monotonic()
        self.bash.stdin.write(f"{script}\necho '{mark}'\n".encode())
        self.bash.stdin.flush()
        printed = b""
        with selectors.DefaultSelector() as selector:
            selector.register(self.bash.stdout, selectors.EVENT_READ)
            while mark.encode() not in printed:
                left_s = started + BLOCK_TIMEOUT_S - time.monotonic()
                assert selector.select(max(left_s, 0)), f"{block}\nhangs after:\n{printed.decode()}"
                data = os.read(self.bash.stdout.fileno(), 65536)
                assert data, f"bash has ended after:\n{printed.decode()}"
                printed += data
        self.took_s = time.monotonic() - started
        lines = printed.decode().split(mark)[0].splitlines(keepends=True)
        # Leave out bash's own messages about killed jobs.
        return "".join(line for line in lines if not line.startswith("bash: line "))

    def log(self, name: str) -> list[dict[str, Any]]:
        lines = (self.directory / f"{name}.log").read_text(encoding="utf-8").splitlines()
        return [json.loads(line) for line in lines if line.startswith("{")]

    def close(self) -> None:
        if self.bash.poll() is None:
            os.killpg(self.bash.pid, 9)
        self.bash.communicate()


@pytest.fixture(scope="module")
def shell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    shell = Shell(tmp_path_factory.mktemp("walkthrough"))
    try:
        yield shell
    finally:
        shell.close()


def seconds(line: dict[str, Any]) -> float:
    return datetime.fromisoformat(line["ts"].replace("Z", "+00:00")).timestamp()


def first(lines: list[dict[str, Any]], event: str, **wanted: Any) -> dict[str, Any]:
    return next(
        line
        for line in lines
        if line["event"] == event and all(line.get(key) == value for key, value in wanted.items())
    )


def check_three_names(shell: Shell, said: Said) -> None:
    assert said == [""]


def check_alone(shell: Shell, said: Said) -> None:
    put, misses, standing = said
    assert put.startswith("Error: ")
    assert "no leader: n1 waits for n2, n3" in put
    missed = {json.loads(line)["name"] for line in misses.splitlines()}
    assert missed == {"n2", "n3"}
    term, errors = standing.splitlines()
    assert term == '"raft_term":0', "alone it begins no term"
    assert errors == '"errors":["etcdserver: no leader: n1 waits for n2, n3"]}'


def check_second(shell: Shell, said: Said) -> None:
    put, story, read = said
    assert put == "OK\n"
    events = {json.loads(line)["event"] for line in story.splitlines()}
    assert {"raft.election.started", "raft.election.won", "raft.vote.granted", "raft.role.changed"} <= events
    linked = min(seconds(first(shell.log(name), "peer.link.opened")) for name in ("n1", "n2"))
    elected = min(
        seconds(line)
        for name in ("n1", "n2")
        for line in shell.log(name)
        if line["event"] == "raft.role.changed" and line["to_role"] == "leader"
    )
    assert elected - linked < 1.0
    assert max(line["term"] for name in ("n1", "n2") for line in shell.log(name)) <= 2
    assert read == "OK\ngreeting\nhello from n1\n"


def check_third(shell: Shell, said: Said) -> None:
    (out,) = said
    assert out.startswith("greeting\nhello from n1\n")
    for name in ("n1", "n2", "n3"):
        assert f" {name} " in out
    assert out.count("started") == 3
    assert out.count(" true ") == 1, "one leader"


def check_killed(shell: Shell, said: Said) -> None:
    put, back = said
    assert put.endswith("OK\ngreeting\nhello again\n")
    assert "greeting\nhello again\n" in back
    status = [line.split(", ") for line in back.splitlines() if ", " in line]
    assert len(status) == 3
    assert sum(row[4] == "true" for row in status) == 1
    assert len({row[6] for row in status}) == 1, "one term"


def check_two_down(shell: Shell, said: Said) -> None:
    lost, old = said
    errors = [line for line in lost.splitlines() if line.startswith("Error: ")]
    assert len(errors) == 2
    assert old == "greeting\nhello again\n"


def check_back(shell: Shell, said: Said) -> None:
    put, _ = said
    assert put.count("still here\n") == 3
    hashes = {line.split(", ")[1] for line in put.splitlines() if ", " in line}
    assert len(hashes) == 1
    for name in ("n1", "n2", "n3"):
        # More lines may follow, about peers that were stopped too.
        last = [line["event"] for line in shell.log(name) if not line["event"].startswith(("peer.", "log."))][-3:]
        assert "node.shutdown.finished" in last


CHECKS: dict[str, Callable[[Shell, Said], None]] = {
    "Define the nodes": check_three_names,
    "Start one node of three": check_alone,
    "Start the second node": check_second,
    "Start the third node": check_third,
    "Kill the leader": check_killed,
    "Kill two of three": check_two_down,
    "Start them again": check_back,
}


def test_a_cluster_loses_one_node_and_then_two(shell: Shell) -> None:
    for title, blocks in STEPS.items():
        said = [shell.run(dedent(block)) for block in blocks]
        try:
            CHECKS[title](shell, said)
        except (AssertionError, ValueError, StopIteration) as error:
            raise AssertionError(f"{title}:\n{''.join(said)}") from error
