"""At a terminal, lists have headings and states have colours. A pipe, and a chosen format, get neither."""

from __future__ import annotations

import os
import pty
import re
import subprocess
import sys
from contextlib import suppress

import pytest

import coord
from coord.cli.output.printer import Report
from coord.cli.output.screen import ScreenPrinter
from tests.cli.runners import clean_environ, node, run_here

RED, GREEN, YELLOW, BOLD = (f"\x1b[{code}m" for code in (31, 32, 33, 1))


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with node(tmp_path_factory.mktemp("screen") / "n1") as server:
        yield server.endpoint


def on_terminal(endpoint, line, *, stderr=None, **variables):
    """Return what a terminal gets from the command."""
    screen, terminal = pty.openpty()
    environ = clean_environ(COORD_ENDPOINTS=endpoint) | {"TERM": "xterm", "COLUMNS": "200", "NO_COLOR": ""} | variables
    command = [sys.executable, "-m", "coord", *line.split()]
    shown = b""
    with subprocess.Popen(command, env=environ, stdout=terminal, stderr=stderr or terminal):
        os.close(terminal)
        with suppress(OSError):
            while part := os.read(screen, 4096):
                shown += part
    os.close(screen)
    return shown.decode().replace("\r\n", "\n")


def in_pipe(endpoint, line):
    return run_here(line.split(), clean_environ(COORD_ENDPOINTS=endpoint))[1].decode()


def plain(text):
    return re.sub(r"\x1b\[\d+m", "", text)


@pytest.mark.slow
@pytest.mark.parametrize("line", ["member list", "endpoint status", "endpoint hashkv", "endpoint health"])
def test_a_list_has_the_headings_of_its_table(endpoint, line):
    titles = [title.strip() for title in in_pipe(endpoint, f"{line} -w table").splitlines()[1].strip("|").split("|")]
    heading, row = on_terminal(endpoint, line).splitlines()
    assert heading.startswith(BOLD)
    assert re.split("  +", plain(heading)) == titles
    assert endpoint in row


@pytest.mark.slow
def test_a_chosen_format_is_the_same_as_in_a_pipe(endpoint):
    piped = in_pipe(endpoint, "member list")
    assert ", started, " in piped
    assert on_terminal(endpoint, "member list -w simple") == piped
    assert on_terminal(endpoint, "member list", COORD_WRITE_OUT="simple") == piped


@pytest.mark.slow
def test_an_export_is_json_lines_at_a_terminal_too(endpoint):
    in_pipe(endpoint, "put exported 1")
    piped = in_pipe(endpoint, "export exported")
    assert piped.startswith('{"key":"exported"')
    assert on_terminal(endpoint, "export exported", stderr=subprocess.DEVNULL) == piped


@pytest.mark.slow
def test_health_stays_on_a_redirected_stderr(endpoint, tmp_path):
    assert f"{GREEN}healthy" in on_terminal(endpoint, "endpoint health")
    with (tmp_path / "log").open("wb") as log:
        assert on_terminal(endpoint, "endpoint health", stderr=log) == ""
    assert (tmp_path / "log").read_text().startswith(f"{endpoint} is healthy: ")


@pytest.mark.slow
def test_a_diff_is_coloured_and_its_stored_text_is_escaped(endpoint):
    with coord.connect_sync(endpoint) as client:
        client.put("d/changed", b"1")
        client.put("d/removed", b"1")
        before = client.history("d/removed").versions[0].revision
        client.put("d/added\x1b[2J", b"\x1b[31m")
        client.put("d/changed", b"2")
        client.delete("d/removed")
    line = f"diff d/ --from {before}"
    shown = on_terminal(endpoint, line)
    assert re.findall(r"^(\x1b\[\d+m)(\w+)", shown, re.MULTILINE) == [
        (GREEN, "added"),
        (YELLOW, "changed"),
        (RED, "removed"),
    ]
    assert plain(shown) == in_pipe(endpoint, line) == on_terminal(endpoint, line, NO_COLOR="1")


@pytest.mark.slow
def test_errors_and_warnings_are_coloured_unless_colours_are_off(endpoint):
    line = "get --user=a:x --user=b:y"
    shown = on_terminal(endpoint, line)
    assert f"{YELLOW}Warning:" in shown
    assert f"{RED}Error:" in shown
    assert on_terminal(endpoint, line, NO_COLOR="1") == on_terminal(endpoint, line, TERM="dumb") == plain(shown)


@pytest.mark.slow
def test_a_person_is_told_that_there_is_no_such_queue(endpoint):
    with coord.connect_sync(endpoint) as client:
        client.queue("empty").put(b"")
        client.queue("empty").get()
        client.put("unlisted/0000000000001c0d", b"")
    assert on_terminal(endpoint, "queues nosuch").startswith('No queue "nosuch" was found.')
    assert in_pipe(endpoint, "queues nosuch").splitlines()[1].split() == ["nosuch", "0", "0", "0", "0"]
    for name, waiting in (("empty", "0"), ("unlisted", "1")):
        assert on_terminal(endpoint, f"queues {name}").splitlines()[1].split()[:2] == [name, waiting]


@pytest.mark.slow
def test_an_empty_queue_is_not_denied_to_a_user_who_cannot_see_its_marker(tmp_path):
    with node(tmp_path / "n1") as server:
        with coord.connect_sync(server.endpoint) as client:
            client.queue("mail").put(b"")
            client.queue("mail").get()
        for line in (
            "user add root:secret",
            "user grant-role root root",
            "user add worker:secret",
            "role add worker",
            "role grant-permission worker readwrite mail/ --prefix",
            "role grant-permission worker readwrite team/ --prefix",
            "user grant-role worker worker",
            "auth enable --insecure",
        ):
            assert in_pipe(server.endpoint, line)
        shown = on_terminal(server.endpoint, "queues mail --user=worker:secret")
        assert shown.splitlines()[-1].split() == ["mail", "0", "0", "0", "0"]
        assert "No queue" in on_terminal(server.endpoint, "queues team/nosuch --user=worker:secret")


@pytest.mark.slow
def test_the_items_of_a_queue_have_headings(endpoint):
    with coord.connect_sync(endpoint) as client:
        client.queue("mail").put(b"a\n", id="first")
        with client.session() as session, suppress(KeyError), client.queue("mail").claim(session, attempts=1):
            raise KeyError
        client.queue("mail").put(b"b", id="second")
    tables = [plain(on_terminal(endpoint, f"queue {verb} mail")).splitlines() for verb in ("list", "set-aside")]
    assert [[re.split("  +", line) for line in table] for table in tables] == [
        [["ID", "STATE", "ATTEMPTS", "VALUE"], ["second", "waiting", "0", '"b"']],
        [["ID", "VALUE", "ATTEMPTS", "ERROR"], ["first", '"a\\n"', "1", "KeyError"]],
    ]


def on_screen(monkeypatch, columns, header, rows):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    for name, value in {"COLUMNS": str(columns), "TERM": "xterm", "NO_COLOR": ""}.items():
        monkeypatch.setenv(name, value)
    return ScreenPrinter().report(Report("rows", header, rows, {}, ["Done."])).decode()


def test_only_columns_of_states_are_coloured(monkeypatch):
    rows = [("failed", "failed, exit status 1", ""), ("\x1b[31m", "running", "slow\n")]
    assert on_screen(monkeypatch, 80, ("name", "Status", "errors"), rows).splitlines()[1:] == [
        f"failed    {RED}failed, exit status 1\x1b[0m",
        f"\\x1b[31m  running                {RED}slow\\n\x1b[0m",
        "Done.",
    ]


def test_a_short_table_is_split_to_fit_and_loses_no_cell(monkeypatch):
    header, row = ("name", "one", ">two", "three", "errors"), ("n1", "aaaaaa", "2", "bbbbbb", "")
    whole = ["NAME  ONE     TWO  THREE   ERRORS", "n1    aaaaaa    2  bbbbbb"]
    assert plain(on_screen(monkeypatch, 33, header, [row])).splitlines() == [*whole, "Done."]
    split = ["NAME  ONE     TWO", "n1    aaaaaa    2", "", "NAME  THREE", "n1    bbbbbb"]
    assert plain(on_screen(monkeypatch, 17, header, [row])).splitlines() == [*split, "Done."]
    assert plain(on_screen(monkeypatch, 17, header, [row] * 2)).splitlines()[:2] == whole
    rows = [(f"n{number}", *row[1:]) for number in range(1, 11)]
    assert [plain(on_screen(monkeypatch, 17, header, rows[:count])).count("NAME") for count in (9, 10)] == [2, 1]
    assert on_screen(monkeypatch, 17, header, []) == "Done.\n"
