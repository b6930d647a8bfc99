"""The screen and the keys of `coord dev`, without a process."""

from __future__ import annotations

import re
from pathlib import Path
from string import Formatter
from typing import Any

import pytest

from coord.cli.commands.nodes.dev.board import HELP, Action, Board, Condition, KeyCommand, NodeState
from coord.cli.commands.nodes.dev.cluster import board_of, nodes_of
from coord.cli.commands.nodes.dev.log_format import TEMPLATES, format_event, is_shown
from coord.observe.events import CATALOGUE

ESCAPE = re.compile(r"\x1b\[[0-9;]*m")


@pytest.fixture
def board() -> Board:
    return Board([NodeState("n1", 0xA), NodeState("n2", 0xB), NodeState("n3", 0xC)])


def record(event: str, **fields: Any) -> dict[str, Any]:
    common = {"ts": "2026-01-02T03:04:05.678901Z", "level": "info", "event": event, "node": "n2"}
    return {**common, **fields, "cluster": "1f", "term": 4, "role": "follower", "seq": 9}


@pytest.mark.parametrize("event", TEMPLATES)
def test_templates_name_only_existing_events_and_fields(event: str) -> None:
    named = {name for _, name, _, _ in Formatter().parse(TEMPLATES[event]) if name}
    assert named <= CATALOGUE[event].fields.keys()


def test_an_event_is_shown_as_a_sentence_with_names_for_ids_and_its_other_fields() -> None:
    line = format_event(
        record("raft.election.started", pre=False, reason="the leader is silent", voters=["a", "b"], last_index=7),
        "36",
        {"a": "n1", "b": "n2"},
        is_colored=False,
    )
    assert line == (
        "03:04:05.678Z n2  asks for votes: the leader is silent  raft.election.started term=4 voters=n1,n2 last_index=7"
    )
    granted = format_event(record("raft.vote.granted", pre=True, candidate="a"), "36", {"a": "n1"}, is_colored=False)
    assert granted == "03:04:05.678Z n2  gives n1 its pre-vote  raft.vote.granted term=4"


def test_an_event_without_a_template_is_shown_by_its_name() -> None:
    line = format_event(record("wal.segment.rolled", segment=3, index=5), "36", {}, is_colored=False)
    assert line == "03:04:05.678Z n2  wal.segment.rolled  term=4 segment=3 index=5"


def test_the_text_of_users_stays_text() -> None:
    odd = "x\x1b[2J\nFORGED"
    assert format_event(record("node.process.failed", error=odd, keys=[odd]), "36", {}, is_colored=False).isprintable()


def test_colours_change_nothing_else() -> None:
    given = record("raft.role.changed", from_role="follower", to_role="leader", reason="elected")
    colored = format_event(given, "36", {}, is_colored=True)
    assert "\x1b[36mn2\x1b[0m" in colored
    assert ESCAPE.sub("", colored) == format_event(given, "36", {}, is_colored=False)


def test_decisions_and_warnings_are_shown_and_the_rest_on_demand() -> None:
    rolled = record("wal.segment.rolled", segment=3, index=5)
    assert is_shown(record("raft.role.changed"), shows_all=False)
    assert not is_shown(rolled, shows_all=False)
    assert is_shown(rolled, shows_all=True)
    assert is_shown({**rolled, "level": "warn"}, shows_all=False)


def test_keys_act_on_the_chosen_node(board: Board) -> None:
    assert board.press("k") == [KeyCommand(Action.KILL, "n1")]
    assert board.press("3") == []
    assert board.press("p") == [KeyCommand(Action.PAUSE, "n3")]
    board.node.condition = Condition.PAUSED
    assert board.press("p") == [KeyCommand(Action.RESUME, "n3")]
    assert board.press("c") == [KeyCommand(Action.CUT, "n3")]
    board.node.is_cut = True
    assert board.press("c") == [KeyCommand(Action.HEAL, "n3")]
    assert board.press("q") == [KeyCommand(Action.QUIT)]


def test_bring_back_undoes_any_fault(board: Board) -> None:
    assert board.press("r") == []
    assert board.notice == "nothing is wrong with n1"
    board.node.condition = Condition.DEAD
    board.node.is_cut = True
    assert board.press("r") == [KeyCommand(Action.HEAL, "n1"), KeyCommand(Action.START, "n1")]
    board.node.condition = Condition.PAUSED
    board.node.is_cut = False
    assert board.press("r") == [KeyCommand(Action.RESUME, "n1")]


def test_a_dead_node_can_neither_die_nor_pause(board: Board) -> None:
    board.node.condition = Condition.DEAD
    for key in "kp":
        assert board.press(key) == []
        assert board.notice == "n1 is not running: press r to start it again"


def test_unbound_keys_do_nothing_and_the_help_key_shows_help(board: Board) -> None:
    for key in ("4", "0", "x", "\x1b", "²"):
        assert (board.press(key), board.notice, board.selected) == ([], "", 0)
    board.press("h")
    assert board.notice == HELP
    board.press("v")
    assert (board.shows_all, board.notice) == (True, "all log events")


def test_the_status_line_says_what_the_start_waits_for(tmp_path: Path) -> None:
    board = board_of(nodes_of(3, 7379, tmp_path))
    assert board.status_line(80, False).startswith(" waiting for n1, n2, n3 to answer │ ▸n1 starting │ n2 starting")
    board.update("n2", term=0)
    assert board.status_line(80, False).startswith(" waiting for n1, n3 to answer │")
    for node in board.nodes:
        board.update(node.name, term=1)
    assert board.status_line(80, False).startswith(" waiting for an election │")
    for node in board.nodes:
        board.update(node.name, leader_id=board.nodes[0].member_id, revision=1, errors=["late"] * (node.name == "n3"))
    assert board.status_line(80, False).startswith(" waiting for n3 to catch up │")
    board.update("n3", errors=[])
    board.update("n2")
    assert board.status_line(80, False).startswith(" leader n1 term 1 │ ▸n1 leader rev 1 │ n2 silent │")


def test_the_status_line_shows_the_leader_and_the_nodes_that_are_down(board: Board) -> None:
    assert " no leader term 0 │ ▸n1 silent │ n2 silent" in board.status_line(200, False)
    board.update("n1", term=3, leader_id=0xB, revision=12)
    board.update("n2", term=3, leader_id=0xB, revision=13)
    board.nodes[2].condition = Condition.DEAD
    line = board.status_line(200, False)
    assert line.startswith(" leader n2 term 3 │ ▸n1 follower rev 12 │ n2 leader rev 13 │ n3 dead │ k kill")
    for width in (1, 20, 60, 80):
        assert len(board.status_line(width, False)) <= width
        assert ESCAPE.sub("", board.status_line(width, True)) == board.status_line(width, False)


def test_of_two_leaders_the_one_of_the_higher_term_leads(board: Board) -> None:
    """A leader that was cut off may not know yet that another one was elected."""
    board.update("n1", term=3, leader_id=0xA, revision=12)
    board.update("n2", term=4, leader_id=0xB, revision=12)
    assert board.leader is board.nodes[1]
    board.update("n2")
    assert board.leader is board.nodes[0]


def test_a_cluster_is_stable_once_all_follow_one_leader(board: Board) -> None:
    """Before that, killing a node may not show an election: the others may still wait for the third node."""
    board.update("n1", term=1, leader_id=0xA, revision=1)
    board.update("n2", term=1, leader_id=0xA, revision=1)
    assert not board.is_stable
    board.update("n3", term=0, leader_id=0, revision=1)
    assert not board.is_stable
    board.update("n3", term=1, leader_id=0xA, revision=1, errors=["its vote does not count"])
    assert not board.is_stable
    board.update("n3", term=1, leader_id=0xA, revision=1, errors=[])
    assert board.is_stable


def test_nodes_have_distinct_ports_and_ids_that_follow_from_their_flags(tmp_path: Any) -> None:
    nodes = nodes_of(3, 7379, tmp_path)
    assert [node.endpoint for node in nodes] == ["127.0.0.1:7379", "127.0.0.1:17379", "127.0.0.1:27379"]
    ports = [port for node in nodes for port in (node.client_port, node.relay_port, node.peer_port)]
    assert len(set(ports)) == 9
    assert len(board_of(nodes).names) == 3
