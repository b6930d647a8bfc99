"""A cluster from `coord init`. A member's host is a directory and a loopback address."""

from __future__ import annotations

import itertools
import re
from pathlib import Path

from bench.launcher import free_port
from tests.lifecycle.processes import Processes, output_of

SIZE = 3
_JOIN_LINE = re.compile(r"^coord join \w+$", re.MULTILINE)


class Member:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.address = cluster.new_address()
        self.directory = cluster.directory / f"member{self.address.rpartition('.')[2]}"
        self.directory.mkdir()
        self.node = cluster.processes.add("node", "", self.directory, {})

    @property
    def endpoint(self) -> str:
        return f"https://{self.address}:{self._cluster.port}"

    def set_up(self, command: str) -> None:
        """Run `coord init` or `coord join`. Repeated without arguments, it starts the node again."""
        ports = f"--port {self._cluster.port} --peer-port {self._cluster.peer_port}"
        self._restart = " ".join(command.split()[:2])
        self.run_node(f"{command} --address {self.address} {ports}")

    def run_node(self, command: str) -> None:
        """Start a command that ends by running the node."""
        self.node.command = f"{command} --dir coord"
        self.node.start()
        self.node.command = f"{self._restart} --dir coord"

    def wait_for(self, text: str) -> None:
        self._cluster.processes.wait_until(lambda: text in self.node.recent_log, f"{self.address} says {text!r}")

    def coord(self, words: str) -> str:
        """Run a command as root on this host, and return its output."""
        return output_of(f"coord {words}", self.directory, {"COORD_PROFILE": "coord/client.toml"})


class Cluster:
    def __init__(self, directory: Path, processes: Processes) -> None:
        self.directory = directory
        self.processes = processes
        self.port = free_port()
        self.peer_port = free_port()
        self.members: list[Member] = []
        self._numbers = itertools.count(1)

    def new_address(self) -> str:
        return f"127.0.4.{next(self._numbers)}"

    def found(self, command: str = "coord init", environ: dict[str, str] | None = None) -> None:
        """Set up new hosts. `environ` can name an earlier release."""
        first = Member(self)
        first.node.environ = environ or {}
        first.set_up(command)
        self.join_all(first)

    def join_all(self, first: Member) -> None:
        """Run the lines that the only member prints on new hosts."""
        self.members = [first]
        self.processes.wait_until(lambda: len(_JOIN_LINE.findall(first.node.recent_log)) == SIZE - 1, "the join lines")
        for line in _JOIN_LINE.findall(first.node.recent_log):
            self.join(line)

    def join(self, line: str) -> None:
        member = Member(self)
        member.node.environ = dict(self.members[0].node.environ)
        member.set_up(line)
        member.wait_for(" voters. ")
        self.members.append(member)

    def coord(self, words: str) -> str:
        """Run a command as root, and return its output."""
        return self.members[0].coord(words)
