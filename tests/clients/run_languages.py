"""docs/languages.md: its programs, unchanged, as a team of a cluster from `coord init`; and its table of libraries."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from attrs import frozen

import coord
from bench.launcher import until
from coord.client.connection.profile import read_profile
from coord.client.sync.client import BlockingClient
from tests.docs.test_examples import ROOT, examples
from tests.integration.processes import ProcessCluster
from tests.integration.test_init_and_join import Host

from . import run_java, run_node, run_rust
from .tools import BUILT, SOURCES, Fault, build_go, run, started

PAGE = "docs/languages.md"
ROW = re.compile(r"^\| (.+?) \| .+ \| `(.+)` \| \**(yes|no)\** \|$", re.MULTILINE)
TABLE = {library: (key, said == "yes") for library, key, said in ROW.findall((ROOT / PAGE).read_text(encoding="utf-8"))}
GO = "Go `clientv3`"
JAVA = "Java `jetcd`"
NODE = "Node `etcd3`, with `acquire`"
WEBSOCKET = "Node, by WebSocket"
WAIT_S = 60
PAST_TTL_S = 13

NODE_ETCD3 = """
const { Etcd3 } = require(process.argv[1]);
new Etcd3({ hosts: process.argv[2] }).lock("report").acquire().then(() => console.log("holding"));
"""
PYTHON_ETCD3 = """
import os, sys
os.environ["PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION"] = "python"
import etcd3
assert etcd3.client(*sys.argv[1].split(":")).lock("report").acquire()
input("holding")
"""
PYTHON_AETCD = """
import aetcd, asyncio, sys
async def main():
    async with aetcd.Client(*sys.argv[1].split(":")) as client:
        assert await client.lock(b"report").acquire()
        input("holding")
asyncio.run(main())
"""


@frozen
class Contender:
    """A running program that wants the lock `report`."""

    process: subprocess.Popen[str]
    output: Path

    def has_printed(self, text: str) -> bool:
        has_ended = self.process.poll() is not None
        is_there = text in self.output.read_text()
        assert is_there or not has_ended, f"ended before {text!r}"
        return is_there

    def wait_for(self, text: str) -> None:
        until(lambda: self.has_printed(text), WAIT_S)

    def finish(self, line: str) -> int:
        """Type a line, and return the program's status."""
        self.process.communicate(line + "\n", WAIT_S)
        return self.process.returncode


@contextmanager
def contender(command: Sequence[str]) -> Iterator[Contender]:
    with (
        tempfile.NamedTemporaryFile() as output,
        started(*command, stdin=subprocess.PIPE, stdout=output, stderr=output) as process,
    ):
        try:
            yield Contender(process, Path(output.name))
        except (AssertionError, subprocess.TimeoutExpired) as error:
            raise Fault(f"{error}\n{Path(output.name).read_text()}") from error


@frozen
class Team:
    client: BlockingClient
    hosts: list[Host]
    """In the order of the profile's endpoints."""
    command: tuple[str, ...]
    """Runs the program with the team's profile."""


@contextmanager
def team_with(*command: str) -> Iterator[Team]:
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        hosts = [stack.enter_context(closing(Host(Path(directory, name)))) for name in ("h1", "h2", "h3")]
        # Each certificate names another address, as on real hosts.
        for number, host in enumerate(hosts, 2):
            host.flags.append(f"--address=127.0.0.{number}")
        hosts[0].start("init")
        for host, token in zip(hosts[1:], hosts[0].tokens(), strict=True):
            host.start("join", token)
            host.wait_for(" voters.")
        profile = Path(directory, "shop.toml")
        add = "user", "add", "shop", "--namespace=shop/", f"--save-profile={profile}"
        run(sys.executable, "-m", "coord", *add, f"--profile={hosts[0].profile}", "--command-timeout=60s")
        by_url = {f"https://127.0.0.{number}:{host.port}": host for number, host in enumerate(hosts, 2)}
        hosts = [by_url[url] for url in read_profile(profile).endpoints]
        assert len(hosts) == 3
        with coord.connect_sync(profile=profile, timeout=WAIT_S) as client:
            yield Team(client, hosts, ("env", f"COORD_PROFILE={profile}", *command))


def leased(client: BlockingClient) -> list[coord.KeyValue]:
    """Return all keys that have a lease, the oldest first."""
    return sorted(
        (kv for kv in client.range_response("", prefix=True).kvs if kv.lease), key=lambda kv: kv.create_revision
    )


def wait_for_second_key(client: BlockingClient, program: Contender) -> coord.KeyValue:
    until(lambda: program.has_printed("holding") or len(leased(client)) == 2, WAIT_S)
    return leased(client)[1]


def is_free(client: BlockingClient) -> bool:
    with suppress(coord.errors.LockTimeout), client.session(WAIT_S) as session, session.lock("report", wait=0):
        return True
    return False


@contextmanager
def checked_row(library: str, client: BlockingClient, command: Sequence[str]) -> Iterator[Contender]:
    """Check a row of the table in both directions. Yield the program while it holds its lock."""
    key, excludes = TABLE[library]
    with ExitStack() as stack:
        with client.session(WAIT_S) as session, session.lock("report"):
            program = stack.enter_context(contender(command))
            own = wait_for_second_key(client, program)
            assert own.key.decode() == key.replace("name", "report").replace("<lease>", f"{own.lease:x}"), own
            if excludes:
                time.sleep(1)
                assert not program.has_printed("holding"), f"{library} takes a lock that Python holds"
            else:
                program.wait_for("holding")
        program.wait_for("holding")
        assert is_free(client) != excludes, f"the row of {library} is wrong"
        yield program


def check_program(library: str, team: Team) -> None:
    client = team.client
    with checked_row(library, client, team.command) as program:
        program.wait_for(f"holding with token {leased(client)[0].create_revision}\n")
        client.put(leased(client)[0].key, b"a new value is no loss", ignore_lease=True)
        time.sleep(PAST_TTL_S)
        assert program.finish("first") == 0, "the holder could not write"
        assert not leased(client), "the lock was not released"

    with contender(team.command) as program:
        program.wait_for("holding")
        client.lease_revoke(leased(client)[0].lease)
        assert program.finish("too late") == 1, "the write was not fenced"
        assert re.search("the lock is lost|FenceLost", program.output.read_text()), "the error names another cause"
    assert client.get("result").value == b"first"

    with ExitStack() as stack:
        with client.session(WAIT_S) as session, session.lock("report"):
            program = stack.enter_context(contender(team.command))
            client.delete(wait_for_second_key(client, program).key)
        assert program.process.wait(WAIT_S) == 1
        assert "holding with" not in program.output.read_text(), "a waiter without a key took the lock"

    team.hosts[0].close()
    client.delete("result")  # waits for a leader
    with contender(team.command) as program:
        assert program.finish("second") == 0, "the program needs the first endpoint"
    assert client.get("result").value == b"second"


def save(language: str, index: int, path: Path) -> str:
    """Write a program of the page into a file, and return its path."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(examples(language, PAGE)[index][1], encoding="utf-8")
    return str(path)


def check_go(_: ProcessCluster) -> None:
    source = save("go", 0, BUILT / "go-page" / "main.go")
    with team_with(str(build_go("go", source, "go-page/report"))) as team:
        check_program(GO, team)


def check_java(_: ProcessCluster) -> None:
    libraries = run_java.build()
    place = BUILT / "java-page"
    run("javac", "-cp", libraries, save("java", 0, place / "Report.java"))
    with team_with("java", "-cp", f"{place}:{libraries}", "Report") as team:
        check_program(JAVA, team)


def check_node(_: ProcessCluster) -> None:
    # Newer releases of Node refuse what older ones only warn of.
    with team_with("node", "--throw-deprecation", save("js", 0, run_node.build() / "report.mjs")) as team:
        check_program(NODE, team)


def check_websocket(_: ProcessCluster) -> None:
    place = BUILT / "websocket"
    shutil.copytree(ROOT / "examples" / "node", place, dirs_exist_ok=True)
    run_node.install(place)
    with team_with("node", save("js", 1, place / "report.mjs")) as team:
        run(*team.command[:-1], shutil.copy(SOURCES / "node" / "websocket.js", place))
        assert team.client.get("once").version == 1, "a repeated write was applied twice"
        assert not leased(team.client), "a key was left behind"
        check_hung_node(team)
        check_program(WEBSOCKET, team)
        with contender(team.command) as program:
            program.wait_for("holding")
            team.hosts[1].close()
            program.wait_for("LockLost")


def check_hung_node(team: Team) -> None:
    """A holder keeps its lock, and a waiter its place, while their node hangs for longer than the TTL."""
    with contender(team.command) as holder:
        holder.wait_for("holding")
        with contender(team.command) as waiter:
            token = wait_for_second_key(team.client, waiter).create_revision
            os.killpg(team.hosts[0].process.pid, signal.SIGSTOP)
            time.sleep(PAST_TTL_S)
            assert not waiter.has_printed("holding"), "the waiter has overtaken the holder"
            assert holder.finish("holder") == 0, holder.output.read_text()
            waiter.wait_for(f"holding with token {token}\n")
            assert waiter.finish("waiter") == 0, "the waiter could not write"
            os.killpg(team.hosts[0].process.pid, signal.SIGCONT)


def check_libraries(cluster: ProcessCluster) -> None:
    """Check the rows that have no program on the page."""
    endpoint = cluster.endpoints.split(",")[0]
    commands = {
        "Node `etcd3`": ("node", "-e", NODE_ETCD3, str(run_node.build() / "node_modules" / "etcd3"), endpoint),
        "Rust `etcd-client`": (str(run_rust.build() / "lock"), endpoint),
        "`etcdctl`": (
            "etcdctl",
            f"--endpoints={endpoint}",
            "lock",
            "report",
            "--",
            "sh",
            "-c",
            "echo holding; sleep 99",
        ),
        "Python `etcd3`": (sys.executable, "-c", PYTHON_ETCD3, endpoint),
        "Python `aetcd`": (sys.executable, "-c", PYTHON_AETCD, endpoint),
    }
    assert TABLE.keys() == {*commands, GO, JAVA, NODE, WEBSOCKET}, "a row of the table has no test"
    with coord.connect_sync(cluster.endpoints, timeout=WAIT_S) as client:
        for library, command in commands.items():
            with checked_row(library, client, command):
                client.lease_revoke(leased(client)[0].lease)
