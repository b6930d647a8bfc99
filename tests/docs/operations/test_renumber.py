"""The section about new addresses, run against three hosts with `--dir`."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.docs.operations.test_members import PAGE
from tests.docs.test_walkthrough import BLOCK, SECTION, Shell

pytestmark = pytest.mark.slow
DONE = "the cluster has its new address"
HOSTS = """
export COORD_PROFILE=n1/client.toml COORD_COMMAND_TIMEOUT=20s COORD_DIAL_TIMEOUT=20s
on() { rm -f $1.log; "${@:2}" --dir $1 > $1.out 2> $1.log < /dev/null & echo $! > $1.pid; }
says() { until grep -qs "$2" $1.log || ! kill -0 $(cat $1.pid); do sleep 0.1; done; grep "$2" $1.log || tail $1.log; }
on n1 coord init --address 127.0.0.1 --port 7379 --peer-port 7380
until [ "$(grep -sc join n1.out)" = 2 ]; do sleep 0.1; done
for n in 2 3; do on n$n $(sed -n $((n - 1))p n1.out) --name n$n --address 127.0.0.$n --port 7379 --peer-port 7380; done
says n2 "as one of"; says n3 "as one of"; coord put greeting hello
"""


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    shell = Shell(tmp_path)
    try:
        shell.run(HOSTS)
        yield shell
    finally:
        shell.run("kill -9 $(cat *.pid); wait")
        shell.close()


def commands() -> list[str]:
    _, *parts = SECTION.split(PAGE.read_text(encoding="utf-8"))
    text = "".join(BLOCK.findall(parts[parts.index("Change an address") + 1]))
    return [line.partition("#")[0].replace("10.0.", "127.0.") for line in text.splitlines()]


def hosts_of_members(shell: Shell) -> list[str]:
    return sorted(re.findall(r"https://([\d.]+):", shell.run("coord member list")))


def test_one_host_moves_without_a_quorum_of_the_others_and_then_all_do(shell: Shell) -> None:
    one, first, second, third = commands()
    assert DONE in shell.run(f"kill -9 $(cat n2.pid); on n3 {one}; says n3 'new address'")
    assert hosts_of_members(shell) == sorted(["127.0.0.1", "127.0.0.2", "127.0.1.3"] * 2)

    shell.run(f"kill -9 $(cat n1.pid n3.pid); on n1 {first}; on n2 {second}; on n3 {third}")
    assert shell.run(f"for n in n1 n2 n3; do says $n '{DONE}'; done").count(DONE) == 3
    assert hosts_of_members(shell) == sorted(["127.0.2.1", "127.0.2.2", "127.0.2.3"] * 2)
    assert shell.run("coord get greeting") == "greeting\nhello\n"
    assert shell.run("ls n?/*.seeds 2> /dev/null; grep -l 127.0.0. n?/*.toml") == ""
