"""Keys and values cannot control a terminal, and reach a pipe unchanged."""

from __future__ import annotations

import sys
from types import SimpleNamespace

import pytest

from coord.cli.flags import parse
from coord.cli.global_flags import GLOBAL_FLAGS, settings_of


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        (b"\x1b]0;title\x07\r\x00\x7f", r"\x1b]0;title\a\r\x00\x7f"),
        (b"\x9b" + "\x9b\u202e".encode(), r"\x9b\u009b\u202e"),
        ("Zürich\u00a0\u3000\u200c \\\n\tnext".encode(), "Zürich\u00a0\u3000\u200c \\\n\tnext"),
    ],
)
@pytest.mark.parametrize("is_terminal", [True, False])
def test_control_characters_are_escaped_only_for_a_terminal(
    value: bytes, shown: str, is_terminal: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", SimpleNamespace(isatty=lambda: is_terminal))
        printer = settings_of(parse(["--profile="], GLOBAL_FLAGS), {}).printer("get")
    pair = SimpleNamespace(key=b"a\n\x1b", value=value)
    expected = f"a\\n\\x1b\n{shown}\n".encode() if is_terminal else b"a\n\x1b\n" + value + b"\n"
    assert printer.get(SimpleNamespace(kvs=[pair])) == expected
    event = SimpleNamespace(type=SimpleNamespace(name="PUT"), kv=pair, prev_kv=None)
    assert printer.watch(SimpleNamespace(batch=SimpleNamespace(events=[event]))) == b"PUT\n" + expected
