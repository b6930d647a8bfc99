"""Commands take a member's name wherever they take its id."""

from __future__ import annotations

from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from coord.cli.global_flags import Settings
from coord.cli.main import main
from coord.hosts.member_names import word_for
from coord.protocol.entries import Member

NAMES = {0xA1: "n1", 0xB2: "cafe", 0xC3: "a1", 0xD4: "twin", 0xE5: "twin", 0xF6: "", 0x17: "my host"}
MEMBERS = [Member(number, name, (), ()) for number, name in NAMES.items()]
COMMANDS = {
    "member_remove": ["member", "remove"],
    "member_promote": ["member", "promote"],
    "member_update": ["member", "update", "--peer-urls=http://127.0.0.1:1"],
    "move_leader": ["move-leader"],
}


@pytest.fixture
def client(monkeypatch):
    client = Mock()
    client.member_list().members = MEMBERS
    monkeypatch.setattr(Settings, "client", lambda _: nullcontext(client))
    monkeypatch.setattr(Settings, "printer", lambda _, name: Mock(**{f"{name}.return_value": b""}))
    return client


@pytest.mark.parametrize("method", COMMANDS)
@pytest.mark.parametrize(("word", "meant"), [("n1", 0xA1), ("cafe", 0xB2), ("a1", 0xA1), ("00A1", 0xA1), ("99", 0x99)])
def test_a_word_is_an_id_before_it_is_a_name(client, method, word, meant):
    assert main([*COMMANDS[method], word]) == 0
    assert getattr(client, method).call_args.args[0] == meant


@pytest.mark.parametrize(
    ("word", "hint"), [("twin", "one of them by its id: twin (d4), twin (e5)"), ("n9", "n1 (a1)"), ("", "n1 (a1)")]
)
def test_nobody_is_removed_if_one_word_is_not_clear(client, word, hint, capsys):
    assert main(["member", "remove", "n1", word]) != 0
    assert hint in capsys.readouterr().err
    client.member_remove.assert_not_called()


def test_a_hint_has_the_name_only_if_the_command_would_take_it():
    assert [word_for(MEMBERS, one) for one in MEMBERS] == ["n1", "cafe", "c3", "d4", "e5", "f6", "17"]


@pytest.mark.parametrize("flags", [[], ["--learner"], ["-w", "json"], ["-w", "jsonl"]])
@pytest.mark.parametrize("name", ["n1", " n1", "", "a,b", "a=b", "a\tb", "n4 "])
def test_an_unusable_name_is_refused_if_the_settings_would_have_it(client, name, flags, capsys):
    status = main(["member", "add", name, "--peer-urls=http://127.0.0.1:1", *flags])
    assert (status, client.member_add.called) == ((0, True) if flags else (1, False))
    said = capsys.readouterr().err
    assert said.startswith("Warning: " if flags else "Error: ")
    assert ("is taken by member a1" if name.endswith("n1") else "is not a valid member name") in said


@pytest.mark.parametrize("name", ["n1", "n4", " n4", "a1", "my host"])
def test_a_free_name_and_a_repeated_add_are_left_to_the_cluster(client, name, capsys):
    client.member_list().members = [Member(0xA1, "n1", ("http://a:1", "http://b:1"), ())]
    assert main(["member", "add", name, "--peer-urls=http://b:1,http://a:1"]) == 0
    assert "Warning" not in capsys.readouterr().err


def test_a_free_name_at_new_urls_is_added(client, capsys):
    assert main(["member", "add", "n4", "--peer-urls=http://127.0.0.1:1"]) == 0
    client.member_add.assert_called_once()
    assert "Warning" not in capsys.readouterr().err
