"""Where `lock`, `once` and `queue work` accept flags.

`tests/integration/programs/test_lock_command.py` takes the locks.
"""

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
        ("a --ttl 5 --stdin=false cat -", {"ttl": 5, "stdin": False}, "a cat -"),
        ("a -- git log -- file", {}, "a git log -- file"),
        ("-- a git log -1 -- file", {}, "a git log -1 -- file"),
    ],
)
def test_the_flags_are_taken_only_before_the_command(line: str, given: dict[str, object], words: str) -> None:
    parsed = parse(line.split(), lock.flags, has_command=True)
    assert (parsed.given, parsed.words) == (given, tuple(words.split()))


@pytest.mark.parametrize("start", ["lock a", "once a --id=1", "queue work a"])
@pytest.mark.parametrize(
    ("command", "flag"),
    [
        ("echo delete pod --namespace staging", "--namespace"),
        ("echo --ttl=5", "--ttl"),
        ("echo --debug -- repo", "--debug"),
        ("echo -wjson", "-w"),
        ("echo --help", "--help"),
        ("echo -psecret", "-p"),
        ("echo --api-key=secret", "--api-key"),
    ],
)
def test_a_flag_after_the_first_word_of_the_command_is_refused(start: str, command: str, flag: str) -> None:
    status, stdout, stderr = coord(f"{start} {command}")
    assert (status, stdout) == (1, "")
    assert stderr.startswith(f"Error: the flag {flag} comes after the first word of the command to run\n")
    assert "put '--' before that command" in stderr
    assert "secret" not in stderr


@pytest.mark.parametrize("start", ["lock a", "once a --id=1", "queue work a"])
@pytest.mark.parametrize("command", ["echo checkout -- file", "echo --"])
def test_dashes_after_the_first_word_of_the_command_are_refused(start: str, command: str) -> None:
    status, stdout, stderr = coord(f"{start} {command}")
    assert (status, stdout) == (128, "")
    assert stderr.startswith("Error: '--' comes after the first word of the command to run\n")


@pytest.mark.parametrize(
    ("flags", "why"),
    [
        ("--shared --permits=2", "cannot be combined"),
        ("--permits=1 --shared", "cannot be combined"),
        ("--permits=0", "at least 1"),
        ("--permits -1", "at least 1"),
        ("--margin=-1", "0 or more seconds"),
        ("--ttl=2 --margin=8999999999", "at most 9000000000 seconds"),
    ],
)
def test_wrong_flags_are_refused_before_connecting(flags: str, why: str) -> None:
    status, _, stderr = coord(f"lock a {flags} -- true")
    assert status == 128
    assert why in stderr
