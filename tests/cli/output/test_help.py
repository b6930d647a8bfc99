"""Help and hints at a terminal."""

from __future__ import annotations

import io
import re
import shlex
import sys

import pytest

from coord.cli.command import Command
from coord.cli.main import main
from tests.cli.runners import run_here
from tests.cli.test_command import commands


class Terminal(io.TextIOWrapper):
    def isatty(self) -> bool:
        return True


def at_terminal(line: str, columns: int = 80) -> str:
    screen = io.BytesIO()
    with pytest.MonkeyPatch.context() as patch, Terminal(screen, "utf-8", write_through=True) as terminal:
        patch.setenv("COLUMNS", str(columns))
        patch.setenv("NO_COLOR", "1")
        patch.setattr(sys, "stdout", terminal)
        patch.setattr(sys, "stderr", terminal)
        main(line.split())
        return screen.getvalue().decode()


def test_one_line_leads_to_the_global_flags() -> None:
    for line in ("queues --help", "help queues", "lease"):
        text = at_terminal(line)
        assert "--dial-timeout" not in text
        assert text.splitlines()[-1].startswith("Run 'coord --help' for the global flags")
    assert "--dial-timeout" in at_terminal("--help")
    assert "--cluster" in at_terminal("endpoint status --help")
    assert "global flags" not in at_terminal("serve --help")
    assert b"--dial-timeout" in run_here(["queues", "--help"], {})[1]


@pytest.mark.slow
@pytest.mark.parametrize("columns", [60, 80, 140])
def test_every_help_fits_and_its_examples_can_be_pasted(columns: int) -> None:
    for path, command in commands():
        text = at_terminal(f"{path.removeprefix('coord')} --help", columns)
        for line in text.splitlines():
            is_one_word = len(line) > columns and len(shlex.split(line.removesuffix("\\"))) == 1
            assert len(line) <= columns or is_one_word, (path, line)
        assert " ".join(command.help.split()) in " ".join(text.split()), path
        if isinstance(command, Command):
            examples = text.partition("\nExamples:\n")[2].partition("\n\n")[0]
            assert shell_commands(examples) == shell_commands(command.examples), path


def shell_commands(text: str) -> list[list[str]]:
    lines = re.sub(r"\\\n", "", text).splitlines()
    return [words for line in lines if (words := shlex.split(line, comments=True))]


@pytest.mark.parametrize(
    ("line", "hint"),
    [
        ("get a --prefx", "Did you mean --prefix?"),
        ("get a -prefix", "Did you mean --prefix?"),
        ("--endpoint=a:1 get a", "Did you mean --endpoints?"),
        ("get a --timeout=1s", "Did you mean --command-timeout or --dial-timeout?"),
        ("get a --output json", "Did you mean --write-out?"),
        ("get a --pasword=hunter2", "Did you mean --password?"),
        ("get a --nothing-like-it", "Run 'coord get --help' for usage."),
    ],
)
def test_a_misspelt_flag_gets_a_suggestion_at_a_terminal(line: str, hint: str) -> None:
    text = at_terminal(line)
    assert text.splitlines()[-1] == hint
    assert "hunter2" not in text
    assert b"Did you mean" not in run_here(line.split(), {})[2]
