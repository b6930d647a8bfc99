"""The commands that change members by hand, run against local nodes that stand for the pages' hosts."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.docs.test_walkthrough import BLOCK, SECTION, Shell

pytestmark = pytest.mark.slow

PAGE = Path(__file__).parents[3] / "docs" / "members.md"
MEMBER = re.compile(r"^([0-9a-f]+), (\w+), (\w*), (.*), (.*), (\w+)$", re.MULTILINE)
ID = re.compile(r"\b[0-9a-f]{16}\b")
SETTING = re.compile(r"^COORD_\w+=\"(.*)\"$", re.MULTILINE)
NODES = """
export COORD_ENDPOINTS=127.0.0.1:7379 COORD_COMMAND_TIMEOUT=20s COORD_DIAL_TIMEOUT=20s
node() { # node NAME ADDRESS [VARIABLE=VALUE …]: run it, its log in NAME.log, its process id in NAME.pid
  env "${@:3}" coord serve --name $1 --data-dir $1 --insecure --log-format json \
    --listen-client-urls http://$2:7379 --listen-peer-urls http://$2:7380 2>> $1.log &
  echo $! > $1.pid
}
stop() { kill $(cat $1.pid); wait $(cat $1.pid); }
votes() { until coord member list | grep -q ", $1, .*, false$"; do sleep 0.5; done; }
"""


class Hosts:
    """Runs the page's commands. The IDs and addresses on the page are replaced by those of the local nodes."""

    def __init__(self, shell: Shell) -> None:
        self.shell = shell
        before, *parts = SECTION.split(PAGE.read_text(encoding="utf-8"))
        self.blocks = {title: BLOCK.findall(body) for title, body in zip(parts[::2], parts[1::2], strict=True)}
        tasks = "Add a member", "Replace a member", "Remove members", "Change a member's address"
        self.blocks |= {task: [block] for task, block in zip(tasks, self.blocks["Change members by hand"], strict=True)}
        self.names = {member[0]: member[2] for member in MEMBER.findall(before)}
        """The member's name for each ID in the page's list."""

    def members(self) -> dict[str, str]:
        """Return the members' IDs by name."""
        listed = MEMBER.findall(self.shell.run("coord member list"))
        assert all(is_learner == "false" for *_, is_learner in listed), listed
        return {name: member for member, _, name, *_ in listed}

    def run(self, section: str, changes: dict[str, str] | None = None) -> str:
        """Run the commands of a section or a task, after replacing the texts in `changes`."""
        commands = "".join(self.blocks[section])
        for old, new in (changes or {}).items():
            assert old in commands
            commands = commands.replace(old, new)
        ids = self.members()
        commands = ID.sub(lambda match: ids[self.names[match[0]]], commands)
        # These nodes have no certificates. test_runbooks.py runs the samples with theirs.
        return self.shell.run(commands.replace("10.0.0.", "127.0.0.").replace("https://", "http://"))

    def join(self, name: str, added: str) -> None:
        """Start a node with the settings that `coord member add` printed."""
        assert f'COORD_NAME="{name}"\n' in added
        assert len(SETTING.findall(added)) == 4
        settings = " ".join(line for line in added.splitlines() if line.startswith("COORD_"))
        self.shell.run(f"join_{name}() {{ node {name} 127.0.0.{name[1:]} {settings}; }}; join_{name}; votes {name}")


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[Hosts]:
    shell = Shell(tmp_path)
    try:
        shell.run(NODES)
        shell.run("node n1 127.0.0.1 COORD_INITIAL_CLUSTER=n1=http://127.0.0.1:7380; votes n1")
        assert shell.run("coord put greeting hello") == "OK\n"
        yield Hosts(shell)
    finally:
        shell.run("kill -9 $(cat *.pid); wait")
        shell.close()


@pytest.mark.nightly
def test_the_commands_of_the_page_work_as_described(hosts: Hosts) -> None:
    shell = hosts.shell
    for number in range(2, 6):
        name = f"n{number}"
        hosts.join(name, hosts.run("Add a member", {"n4": name, "10.0.0.4": f"10.0.0.{number}"}))
    assert sorted(hosts.members()) == ["n1", "n2", "n3", "n4", "n5"]

    shell.run("kill -9 $(cat n3.pid); rm -r n3")
    hosts.join("n3", hosts.run("Replace a member"))

    # A node whose data directory was emptied exits, and its error names the commands to run.
    refused = shell.run("stop n3; rm -r n3; join_n3; wait $(cat n3.pid); tail -n 1 n3.log")
    assert '"event":"node.process.failed"' in refused
    assert "coord member remove" in refused
    hosts.join("n3", hosts.run("Replace a member"))
    assert shell.run("coord endpoint health --cluster").count("is healthy") == 5
    hashes = {line.split(", ")[1] for line in shell.run("coord endpoint hashkv --cluster").splitlines()}
    assert len(hashes) == 1

    assert hosts.run("Move the leader").startswith("Leadership transferred from ")

    shell.run("stop n3")
    hosts.run("Change a member's address")
    shell.run("node n3 127.0.0.13; until coord member list | grep -q 127.0.0.13:7379; do sleep 0.5; done")
    assert shell.run("coord endpoint health --cluster").count("is healthy") == 5

    removed = hosts.run("Remove members", {"n4 n5": "n2 n3"})
    assert removed.count(" removed from cluster ") == 2
    shell.run("wait $(cat n2.pid) $(cat n3.pid)")
    for name in ("n2", "n3"):
        assert any(line["event"] == "node.membership.ended" for line in shell.log(name))
    assert sorted(hosts.members()) == ["n1", "n4", "n5"]
    assert shell.run("coord get greeting") == "greeting\nhello\n"
