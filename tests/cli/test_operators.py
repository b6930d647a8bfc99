"""Commands as operators meet them: with odd names in the cluster, input from Windows, and no login."""

from __future__ import annotations

import codecs
import json
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import click
import pytest

import coord
from coord.cli.command_table import root
from coord.cli.commands.keys.watch import FLAGS, parse_watch
from coord.cli.flags import parse
from coord.client.responses import Health
from coord.client.sync.client import BlockingClient
from coord.errors import ConnectionFailed
from coord.observe.log import Log, LogContext
from coord.observe.output import MemoryOutput
from coord.protocol.ops import Op
from coord.types import AlarmType
from tests.cli.runners import Server, clean_environ, node, run_here

ODD = "x\x1b[2J\x9b2J\x7f\u202e\r\nFORGED"
FORMATS = ("simple", "table", "fields", "json", "jsonl")
REPORTS = """
role add @; role grant-permission @ read @ --prefix; role get @; role list
user add @:secret; user grant-role @ @; user get @; user get @ --detail; user list; user passwd @ --end-old
user revoke-role @ @; role revoke-permission @ @ --prefix; user delete @; role delete @
quota set @ --keys=1; quota list; du; quota remove @; quota remove @; quota set x --bytes=@
auth check; auth status; auth reset-root --data-dir=@; alarm list; lease timetolive 7 --keys; lease list; discover api
member list; member add @ --peer-urls=@; endpoint status; endpoint health; endpoint hashkv; endpoint status --cluster
upgrade status; upgrade check; upgrade check --config-file=@; export --prefix x; import new.jsonl --dry-run; import @
snapshot diff empty; snapshot save @; snapshot status @; snapshot verify @; snapshot restore @ --data-dir=d@ --name=@
recover --show d@ missing@; recover --data-dir=d@; cert ca --dir=c@; cert client alice --dir=c@; cert show --dir=c@
cert show @; serve --config-file=@; serve --log-level=@; get @ --consistency=@; @
"""
"""Each line has commands, in which @ stands for `ODD`. In the simple format, keys and values are data and no report."""
DATA = "get @; txn; put @ @ --prev-kv"


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with node(tmp_path_factory.mktemp("operators") / "node") as started:
        yield started


def run(server: Server, *words: str, stdin: bytes = b"", **environ: str) -> tuple[int, str]:
    timeouts = {"COORD_COMMAND_TIMEOUT": "30s", "COORD_DIAL_TIMEOUT": "30s"}
    status, out, error = run_here(
        [*words], clean_environ(COORD_ENDPOINTS=server.endpoint, **timeouts, **environ), stdin
    )
    return status, (out + error).decode()


def assert_is_text(said: str, what: object) -> None:
    assert said.replace("\n", "").replace("\t", "").isprintable(), (what, said)
    assert "\nFORGED" not in said, (what, said)


def all_commands(group: click.Group) -> Iterator[list[str]]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        yield from ([name, *rest] for rest in (all_commands(command) if isinstance(command, click.Group) else [[]]))


@pytest.mark.slow
@pytest.mark.nightly_but(2)
@pytest.mark.parametrize("form", FORMATS)
def test_odd_text_stays_text_in_reports(
    server: Server, form: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "new.jsonl").write_text(json.dumps({"key": f"n{ODD}", "value": ODD}))
    assert run(server, "snapshot", "save", "empty")[0] == 0
    lines = f"{REPORTS};{DATA * (form != 'simple')}".replace("\n", ";").split(";")
    shown = 0
    with coord.connect_sync(server.endpoint, timeout=30, name=ODD) as client:
        client.lease_grant(600, lease=7)
        client.put(ODD, ODD.encode(), lease=7)
        client.put("api/instance/7", json.dumps({"address": ODD, "metadata": {ODD: ODD}}).encode(), lease=7)
        for line in filter(str.strip, lines):
            words = [word.replace("@", ODD) for word in line.split()]
            flags = [] if words[0] in ("cert", "serve") else ["-w", form]
            said = run(server, *words, *flags, stdin=f"\nget {json.dumps(ODD)}\n\n\n".encode())[1]
            assert_is_text(said, line)
            shown += "FORGED" in said
        client.delete(ODD)
        client.lease_revoke(7)
    assert shown > 12, "the text is shown, not dropped"


@pytest.mark.slow
def test_odd_text_stays_text_in_the_errors_of_all_commands(server: Server) -> None:
    commands = list(all_commands(root))
    assert len(commands) > 60
    for command in commands:
        for wrong in (f"--{ODD}", f"--help={ODD}"):
            status, said = run(server, *command, wrong)
            assert status or said.startswith("Usage"), command
            assert_is_text(said, command)


def test_odd_text_stays_text_in_the_console_log() -> None:
    output = MemoryOutput()
    log = Log(output, console=True)
    log.context = lambda: LogContext(node=ODD)
    log("client.change.made", user=ODD, keys=[ODD], revision=ODD, other=ODD)
    (line,) = output.lines
    assert line.decode().isprintable()


@pytest.mark.parametrize("endpoint", ["http://root:hunter2@127.0.0.1:1", "root:hunter2,x@127.0.0.1:1"])
def test_a_password_in_an_endpoint_is_not_repeated(endpoint: str) -> None:
    status, _, error = run_here(["get", "k", "--debug", f"--endpoints={endpoint}"], clean_environ())
    assert status
    assert b"--user" in error
    assert b"hunter2" not in error


def test_a_password_in_a_setting_is_not_repeated() -> None:
    status, _, error = run_here(["serve", "--advertise-client-urls=http://root:hunter2@127.0.0.1:1"], clean_environ())
    assert status
    assert b"hunter2" not in error


def test_the_variables_of_an_outer_watch_name_no_key_to_watch() -> None:
    outer = {"COORD_WATCH_EVENT_TYPE": '"PUT"', "COORD_WATCH_KEY": '"a"', "COORD_WATCH_RANGE_END": "z"}
    assert parse_watch(parse(["b"], FLAGS), outer).key == b"b"
    assert parse_watch(parse([], FLAGS), {**outer, "COORD_WATCH_KEY": "c"}).key == b"c"


@pytest.mark.slow
def test_a_transaction_from_windows_runs(server: Server) -> None:
    text = 'create("saved") = "0"\r\n\r\nput saved 1\r\ndel other\r\n\r\n\r\n'
    assert run(server, "txn", stdin=codecs.BOM_UTF8 + text.encode()) == (0, "SUCCESS\n\nOK\n\n0\n")
    assert run(server, "get", "saved") == (0, "saved\n1\n")


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("line", ["txn", "user add ann --interactive=false"])
def test_utf_16_is_refused_with_its_name(line: str, encoding: str) -> None:
    status, _, error = run_here(
        [*line.split(), "--endpoints=127.0.0.1:1"], clean_environ(), "\ufeffa\r\n".encode(encoding)
    )
    assert status
    assert b"UTF-16" in error


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with node(tmp_path_factory.mktemp("secured") / "node") as server:
        saved = codecs.BOM_UTF8 + b" secret \r\n"
        assert run(server, "user", "add", "root", "--interactive=false", stdin=saved)[0] == 0
        assert run(server, "auth", "enable")[0] == 0
        yield server


@pytest.mark.slow
def test_a_password_keeps_its_spaces_and_loses_what_an_editor_adds(secured: Server) -> None:
    for password in (" secret ", "\ufeff secret \r"):
        assert run(secured, "get", "k", COORD_USER="root", COORD_PASSWORD=password) == (0, "")
        assert run(secured, "get", "k", COORD_USER=f"root:{password}") == (0, "")
    assert run(secured, "get", "k", "--user=root:secret")[0]


@pytest.mark.slow
def test_without_a_terminal_the_password_is_read_once_or_missed_in_words(secured: Server) -> None:
    command = [sys.executable, "-m", "coord", f"--endpoints={secured.endpoint}", "--user=root", "--dial-timeout=30s"]
    command += ["--command-timeout=30s", "endpoint", "status", "--cluster"]
    given, missing = (
        subprocess.run(command, input=typed, capture_output=True, start_new_session=True, check=False)
        for typed in (b" secret \n", b"")
    )
    assert given.returncode == 0, given.stderr
    assert missing.stderr.startswith(b"Error: cannot read the password: there is no terminal")


@pytest.mark.slow
def test_status_and_health_tell_what_is_public_without_a_login(secured: Server) -> None:
    status, said = run(secured, "endpoint", "health")
    assert (status, " is healthy" in said) == (0, True)
    known = run(secured, "endpoint", "status", "--user=root: secret ")[1].split(", ")
    for flags in ([], ["--cluster"]):
        status, said = run(secured, "endpoint", "status", *flags)
        public = said.splitlines()[0].split(", ")
        assert (public[:3], public[4:7]) == (known[:3], known[4:7])
        assert (status, "--user" in said) == (1, True)
    with coord.connect_sync(secured.endpoint, timeout=30, user="root", password=" secret ") as client:
        client._driver.call(True, int(Op.ALARM), [1, int(known[1], 16), int(AlarmType.CORRUPT)], None)
        try:
            status, said = run(secured, "endpoint", "health")
        finally:
            assert run(secured, "alarm", "disarm", "--user=root: secret ")[0] == 0
    assert (status, "alarm:CORRUPT" in said) == (1, True)


@pytest.mark.parametrize(
    ("members", "shown"),
    [
        ({"127.0.0.1": 1, "127.0.0.3": 2}, [" at 127.0.0.1", " at 127.0.0.2", " at 127.0.0.3"]),
        ({"127.0.0.1": 1, "127.0.0.3": 1}, [""]),
    ],
    ids=["several members", "one machine"],
)
def test_each_member_behind_a_name_is_checked(
    members: dict[str, int], shown: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    real = socket.getaddrinfo

    def look_up(_: str, port: int, **options: int) -> object:
        return [row for host in ("::1", "127.0.0.3", "127.0.0.2", "127.0.0.1") for row in real(host, port, **options)]

    def status(_: object, endpoint: str, timeout: float) -> object:
        if (member := members.get(endpoint.partition(" at ")[2])) is None:
            raise ConnectionFailed("refused")
        return SimpleNamespace(header=SimpleNamespace(member_id=member))

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    monkeypatch.setattr(BlockingClient, "status", status)
    monkeypatch.setattr(BlockingClient, "health", lambda _, endpoint: Health(endpoint, True, 0.0, ""))
    words = ["endpoint", "health", "--endpoints=all.example:1", "--dial-timeout=30s", "-w", "json"]
    rows = json.loads(run_here(words, clean_environ())[1])
    assert [row["endpoint"].removeprefix("all.example:1") for row in rows] == shown
