"""`coord top`: its layout, and the command in a pipe and on a terminal."""

from __future__ import annotations

import json
import os
import pty
import subprocess
import sys
import termios
from pathlib import Path

import pytest

from coord.cli.output.top import Part, View, layout
from coord.client.admin.incidents import Incident, IncidentsResponse
from coord.client.admin.listings import ConnectionsResponse
from coord.client.admin.locks import LocksResponse, LockStatus
from coord.client.admin.overview import MemberOverview, OverviewResponse
from coord.protocol.connections import Connection
from coord.text.printable import width_of
from tests.cli.runners import clean_environ, node, run_here

ODD = "漢字\x1b[2J\n" * 9


def busy_view() -> View:
    members = [MemberOverview(1, name, [], "leader", True, "", "", 123456, 400, 7, 9, 9, "0.3") for name in ("n1", ODD)]
    overview = OverviewResponse(None, "healthy", "Healthy", 1, "n1", members, [], [("n1", "it expires")], 60, 7, None)
    clients = [Connection(ODD, ODD, "10.0.0.1:1", "coord", "n1", 1000, 5, 1, 1, 0, 0, 0, 0, 1)] * 10
    locks = [LockStatus(name, "lock", 1, [], [], 1, waiters) for name, waiters in ((b"calm", 0), (b"hot\xff\n", 3))]
    incidents = [Incident("member_died", "n2", 0, None, f"n2 died. {ODD}", "", [])]
    return View(
        Part(overview),
        Part(ConnectionsResponse(None, clients, 12, {})),
        Part(LocksResponse(None, locks, False, 0)),
        Part(IncidentsResponse(None, incidents, False, {})),
    )


@pytest.mark.parametrize(("columns", "rows"), [(1, 1), (20, 10), (33, 24), (40, 24), (80, 23), (200, 60)])
def test_any_text_fits_any_terminal_and_no_number_is_cut(columns: int, rows: int) -> None:
    lines = [text for text, _ in layout(busy_view(), columns, rows)]
    assert len(lines) <= rows
    assert all(text.isprintable() and width_of(text) <= columns for text in lines)
    assert all("123456" in text for text in lines if " 12" in text and text.startswith("n1"))
    if rows > 20:
        assert {"Busiest clients", "Locks with waiters", "Latest incidents"} <= set(lines)


def test_a_long_incident_leaves_room_for_the_others_on_a_screen() -> None:
    view = busy_view()
    incidents = [Incident("member_died", "n2", 0, None, f"{name} {'word ' * 200}end", "", []) for name in "AB"]
    view.incidents = Part(IncidentsResponse(None, incidents, False, {}))
    lines = [text for text, _ in layout(view, 80, 200)]
    *shown, hint = lines[lines.index("Latest incidents") + 1 :]
    assert ([text.endswith("…") for text in shown], "coord explain" in hint) == ([False, True] * 2, True)
    piped = [text for text, _ in layout(view, 80)]
    assert (sum(text.endswith("end") for text in piped), hint in piped) == (2, False)


def test_only_locks_with_waiters_are_shown_and_a_missing_part_says_why() -> None:
    view = busy_view()
    view.incidents = Part(None, "incidents needs the role root")
    text = "\n".join(text for text, _ in layout(view, 100))
    assert "hot\\xff\\n" in text
    assert "calm" not in text
    assert "n1: it expires" in text
    assert text.endswith("Latest incidents\nNot shown: incidents needs the role root")


@pytest.mark.slow
@pytest.mark.nightly
def test_health_top_and_explain_report_endpoints_of_different_clusters(tmp_path: Path) -> None:
    with node(tmp_path / "one") as one, node(tmp_path / "other") as other:
        environ = clean_environ(COORD_ENDPOINTS=f"{one.endpoint},{other.endpoint}")
        mixed = b"the endpoints belong to different clusters: "
        status, _, error = run_here(["endpoint", "health"], environ)
        assert (status, mixed in error, error.count(b"is healthy")) == (1, True, 2)
        assert mixed in run_here(["endpoint", "status"], environ)[2]
        assert run_here(["top"], environ)[1].startswith(b"Conflict: " + mixed)
        assert one.endpoint in json.loads(run_here(["top", "-w", "json"], environ)[1])["conflict"]
        assert b"Now: " + mixed in run_here(["explain", f"--endpoints={environ['COORD_ENDPOINTS']}"], environ)[1]
        assert run_here(["endpoint", "health", f"--endpoints={one.endpoint},{one.endpoint}"], clean_environ())[0] == 0


def read_until(terminal: int, wanted: bytes) -> None:
    seen = b""
    while wanted not in seen:
        seen += os.read(terminal, 4096)


@pytest.mark.slow
def test_top_prints_once_into_a_pipe_and_outlives_its_node_on_a_terminal(tmp_path: Path) -> None:
    terminal, its_side = pty.openpty()
    before = termios.tcgetattr(terminal)
    with node(tmp_path / "node") as server:
        environ = clean_environ(COORD_ENDPOINTS=server.endpoint, TERM="xterm")
        status, out, _ = run_here(["top"], environ)
        assert (status, out.splitlines()[0]) == (0, b"Healthy, but the cluster cannot tolerate any member failure")
        assert b"\x1b" not in out
        found = json.loads(run_here(["top", "-w", "json"], environ)[1])
        assert (found["members"][0]["role"], found["locks"], found["missing"]) == ("leader", [], {})
        command = [sys.executable, "-m", "coord", "top"]
        process = subprocess.Popen(command, stdin=its_side, stdout=its_side, env=environ)
        os.close(its_side)
        read_until(terminal, b"Healthy")
    with process:
        read_until(terminal, b"No overview")
        os.write(terminal, b"q")
        read_until(terminal, b"\x1b[?1049l")
    assert (process.returncode, termios.tcgetattr(terminal)) == (0, before)
    os.close(terminal)
