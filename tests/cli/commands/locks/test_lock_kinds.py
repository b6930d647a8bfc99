"""Where `coord lock` accepts `--shared` and `--permits`. `tests/integration/test_lock_command.py` takes the locks."""

from __future__ import annotations

import pytest

from coord.cli.commands.locks.lock import lock
from coord.cli.flags import parse
from tests.cli.test_command import coord
from tests.cli.test_extra_arguments import without_a_cluster  # noqa: F401


@pytest.mark.parametrize(
    ("line", "given", "words"),
    [
        ("--shared a git", {"shared": True}, "a git"),
        ("a --permits 2 git", {"permits": 2}, "a git"),
        ("a --shared -- git --permits 2", {"shared": True}, "a git --permits 2"),
        ("a -- git clone --shared repo", {}, "a git clone --shared repo"),
        ("a --shared git --ttl=5 --stdin", {"shared": True, "ttl": 5, "stdin": True}, "a git"),
    ],
)
def test_the_flags_are_taken_only_before_the_command(line: str, given: dict[str, object], words: str) -> None:
    parsed = parse(line.split(), lock.flags)
    assert (parsed.given, parsed.words) == (given, tuple(words.split()))


@pytest.mark.parametrize(
    ("line", "flag"),
    [
        ("a git clone --shared repo", "shared"),
        ("a git --shared=false", "shared"),
        ("a git --shared -- repo", "shared"),
        ("--shared a git --shared", "shared"),
        ("a make --permits 2", "permits"),
        ("a make --permits=many --help", "permits"),
    ],
)
def test_after_the_first_word_of_the_command_the_flags_are_an_error(line: str, flag: str) -> None:
    status, stdout, stderr = coord(f"lock {line}")
    assert (status, stdout) == (1, "")
    assert stderr.startswith(f"Error: unknown flag: --{flag}\n")
    assert "put '--' before that command" in stderr


@pytest.mark.parametrize(
    ("flags", "why"),
    [
        ("--shared --permits=2", "cannot be combined"),
        ("--permits=1 --shared", "cannot be combined"),
        ("--permits=0", "at least 1"),
        ("--permits -1", "at least 1"),
    ],
)
def test_wrong_flags_are_refused_before_connecting(flags: str, why: str) -> None:
    status, _, stderr = coord(f"lock a {flags} -- true")
    assert status == 128
    assert why in stderr
