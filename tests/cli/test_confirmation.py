"""The one way in which commands ask before they act."""

from __future__ import annotations

import io
import sys

import pytest

from coord.cli.confirmation import check_can_confirm, confirm
from coord.cli.flags import Flag, parse
from coord.command_base.errors import CommandError

Capture = pytest.CaptureFixture[str]


def ask(typed: bytes, *words: str, is_terminal: bool = True) -> None:
    stdin = io.TextIOWrapper(io.BytesIO(typed), "utf-8")
    stdin.isatty = lambda: is_terminal
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("sys.stdin", stdin)
        confirm(parse(words, [Flag("yes", "Do not ask.")]), "Go on?", details=["a key"])


@pytest.mark.parametrize("typed", [b"y\n", b" YES \r\n", b"y"])
def test_yes_confirms(typed: bytes, capsys: Capture) -> None:
    ask(typed)
    assert capsys.readouterr() == ("", "a key\nGo on? [y/N] ")


@pytest.mark.parametrize("typed", [b"", b"\n", b"n\ny\n", b"yesterday\n", b"\xe4\n"])
def test_nothing_else_confirms(typed: bytes) -> None:
    with pytest.raises(CommandError, match="nothing was changed"):
        ask(typed)


def test_the_flag_asks_nothing(capsys: Capture) -> None:
    ask(b"n\n", "--yes", is_terminal=False)
    assert capsys.readouterr() == ("", "")


def test_a_script_with_the_flag_can_confirm(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO())
    check_can_confirm(parse(["--yes"], [Flag("yes", "Do not ask.")]))


def test_the_plan_and_the_question_leave_their_buffers(monkeypatch: pytest.MonkeyPatch) -> None:
    screens = {"stdout": io.BytesIO(), "stderr": io.BytesIO()}
    for name, screen in screens.items():
        monkeypatch.setattr(sys, name, io.TextIOWrapper(screen, "utf-8"))
    sys.stdout.write("the plan\n")
    ask(b"y\n")
    assert [screen.getvalue() for screen in screens.values()] == [b"the plan\n", b"a key\nGo on? [y/N] "]


def test_a_pipe_is_no_answer(capsys: Capture) -> None:
    with pytest.raises(CommandError, match="nothing was changed"):
        ask(b"y\n", is_terminal=False)
    assert capsys.readouterr().err == ""
