"""A join token is found in what chats and mails make of it."""

from __future__ import annotations

import io
import os
import termios
import textwrap

import pytest

from coord.cli.join_token import find_token, read_token
from coord.command_base.errors import CommandError
from coord.protocol.access.invites import Token

TOKEN = Token("n2", 1, bytes(range(16)), bytes(range(32)), ["10.0.0.1:7379", "10.0.0.2:7379"], 0)
TEXT = TOKEN.text()
LINES = textwrap.wrap(TEXT, 60)
BREAKS = [
    "\n",
    "\r\n",
    " ",
    "\n> ",
    "\n> > ",
    "\n\n",
    "-\n",
    "\\\n  ",
    "\u200b",
    "\u00ad",
    "\u00a0",
    "=\r\n",
    "=20\n",
    "\\n",
    "<br>&gt; ",
]


@pytest.mark.parametrize("between", BREAKS)
@pytest.mark.parametrize("around", ["{}", "`{}`", "“{}”.", "On coord1, run\n> coord join {}\nand tell me"])
def test_a_wrapped_token_is_read_from_an_argument_and_from_standard_input(between, around, monkeypatch):
    text = around.format(between.join(LINES))
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
    assert read_token([text], "") == read_token(["-"], "") == TOKEN


def test_a_token_may_break_anywhere_and_change_its_case():
    for at in range(len(TEXT)):
        assert read_token([TEXT[:at].upper(), ">", TEXT[at:], "'"], "") == TOKEN


@pytest.mark.parametrize("words", [[*LINES, "10.0.0.2"], ["10.0.0.2", *LINES], [TEXT, TEXT]])
def test_an_argument_that_is_no_part_of_the_token_is_refused(words):
    with pytest.raises(CommandError, match="accepts only one argument, the join token"):
        read_token(words, "")


def test_the_first_line_alone_is_refused_with_a_way_to_give_all():
    with pytest.raises(CommandError, match="incomplete or was altered") as caught:
        read_token(LINES[:1], "")
    assert "coord join -" in caught.value.hint


def test_the_first_of_two_tokens_is_taken():
    assert find_token(f"coord join {TEXT}\ncoord join {Token('n3', 1, b'', bytes(32), ['a:1'], 0).text()}") == TOKEN


@pytest.mark.parametrize(("pasted", "found"), [("\n".join(LINES), TOKEN), ("", None)])
def test_a_terminal_takes_all_lines_of_a_paste_and_shows_none(pasted, found, monkeypatch):
    keyboard, line = os.openpty()

    def paste(prompt):
        assert not termios.tcgetattr(line)[3] & termios.ECHO
        if prompt == "Token:":
            os.write(keyboard, f"{pasted}\n".encode())

    with os.fdopen(keyboard, "rb"), os.fdopen(line) as terminal:
        monkeypatch.setattr("sys.stdin", terminal)
        monkeypatch.setattr("coord.cli.join_token.show_message", paste)
        assert read_token([], "Token:") == found
        assert termios.tcgetattr(line)[3] & termios.ECHO
