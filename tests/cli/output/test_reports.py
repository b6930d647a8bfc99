"""Every report has `-w json` and `jsonl`, and its table aligns wide characters."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import chdir

import pytest

import coord
from coord.cli.command import Command
from coord.cli.output.json import JsonPrinter
from coord.cli.output.jsonl import JsonLinesPrinter
from coord.cli.output.printer import Printer
from tests.cli.runners import clean_environ, node, run_here
from tests.cli.test_command import commands

Run = Callable[[str], list[str]]

REPORTS = (
    "runs", "quota list", "queues", "queue set-aside q", "queue list q",
    "alarm list", "auth check", "auth status", "cert show", "check perf --duration=100ms", "clients", "diff --from=1",
    "discover api", "du", "endpoint hashkv", "endpoint health", "endpoint status", "explain", "get k", "history k",
    "lease list", "lease timetolive 1", "locks", "member list", "recover --show restored", "role get r", "role list",
    "snapshot diff backup backup", "snapshot list .",
    "snapshot status backup", "snapshot verify backup", "top", "upgrade check",
    "upgrade status", "user get u", "user limit", "user list", "services",
)  # fmt: skip
OTHERS = {
    "add", "ca", "client", "cluster", "compaction", "completion", "del", "delete", "dev", "disable", "disarm", "elect",
    "enable", "etcd", "export", "finish", "grant", "grant-permission", "grant-role", "help", "import", "keep-alive",
    "refresh", "rotate",
    "once", "lock", "lower", "mirror", "move-leader", "node", "passwd", "promote", "put", "register", "remove",
    "reset-root", "require", "unregister", "init", "invite", "join", "leave",
    "restore", "revert", "revoke", "revoke-permission", "revoke-role", "save", "serve", "txn", "update", "version",
    "watch", "dns", "render", "renumber", "put-back", "set", "close", "apply", "work", "member", "prepare",
    "unblock", "delay-stop", "fetch", "increment", "adopt",
}  # fmt: skip
"""The last words of the commands that change something, go on running, or print a fixed text."""


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Run]:
    directory = tmp_path_factory.mktemp("reports")

    def lines_of(line: str) -> list[str]:
        with chdir(directory):
            _, stdout, stderr = run_here(line.split(), clean_environ(COORD_ENDPOINTS=server.endpoint))
        assert b"Error" not in stderr, stderr
        return stdout.decode().splitlines()

    with (
        node(directory / "node") as server,
        coord.connect_sync(server.endpoint, name="夜间任务", timeout=60) as client,
        client.session(ttl=600) as session,
        session.lock("夜间任务"),
    ):
        for line in ("put k v", "role add r", "user add u --no-password", "cert ca", "snapshot save backup"):
            lines_of(line)
        lines_of("role grant-permission r read k")
        lines_of("snapshot restore backup --data-dir=restored")
        yield lines_of


def test_every_command_is_known_as_a_report_or_not() -> None:
    for path, command in commands():
        if isinstance(command, Command) and command.name not in OTHERS and path != "coord ca show":
            assert any(f"coord {line} ".startswith(f"{path} ") for line in REPORTS), path


@pytest.mark.parametrize("printer", [JsonPrinter, JsonLinesPrinter])
def test_every_answer_has_a_form_for_programs(printer: type) -> None:
    assert not [name for name in vars(Printer) if not name.startswith("_") and not hasattr(printer, name)]


@pytest.mark.slow
@pytest.mark.parametrize("line", REPORTS)
def test_a_report_has_json_and_jsonl(run: Run, line: str) -> None:
    (whole,) = run(f"{line} -w json")
    json.loads(whole)
    assert all(isinstance(json.loads(one), dict) for one in run(f"{line} -w jsonl"))


@pytest.mark.slow
@pytest.mark.parametrize("line", ["clients", "du", "locks", "clients -w table", "du -w table", "locks -w table"])
def test_chinese_names_are_aligned(run: Run, line: str) -> None:
    lines = [one.replace("夜间任务", "8columns") for one in run(line)]
    row = next(one for one in lines if "8columns" in one)
    if line == "locks":
        assert row.index("holds") == lines[0].index("STATE")
    else:
        assert len(row) == len(lines[0])
