"""The help lists commands by task, and a word that names no command gets a suggestion."""

from __future__ import annotations

import re

import pytest

from coord.cli.command import Command
from coord.cli.command_table import COMMANDS, TASKS
from coord.cli.flags import parse
from coord.cli.global_flags import GLOBAL_FLAGS
from coord.cli.suggestions import ELSEWHERE, Advice, suggest
from docs.make.commands import page
from tests.cli.test_command import commands, coord

MEANT = {
    "status": ["endpoint status", "top"],
    "health": ["endpoint health"],
    "backup": ["snapshot save"],
    "restore": ["snapshot restore", "init --from FILE"],
    "delete a": ["del"],
    "remove n3": ["del", "member remove"],
    "ls": ["get --prefix --keys-only PREFIX", "du"],
    "lokc a": ["lock"],
    "dle a": ["del"],
    "gt a": ["get"],
    "GET a": ["get"],
    "LOCK a": ["lock"],
    "members": ["member"],
    "snpashto save": ["snapshot"],
    "helth": ["endpoint health"],
    "bac": ["snapshot save"],
    "co": ["compaction", "completion"],
    "save": ["snapshot save"],
    "passwd": ["user passwd"],
    "add": ["put", "member add", "user add", "role add"],
    "lease ls": ["lease list"],
    "leas delete 1": ["lease revoke"],
    "lea delete 1": ["lease", "leave"],
    "lease grnat 5": ["lease grant"],
    "member delete n1": ["member remove"],
    "member status": ["endpoint status --cluster"],
    "user remove a": ["user delete"],
    "user lsit": ["user list"],
    "snapshot backup a": ["snapshot save"],
    "snapshot s": ["snapshot save", "snapshot status"],
    "queue ls": ["queues"],
    "help backup": ["snapshot save"],
    "help lease ls": ["lease list"],
    "bogus": [],
    "xy": [],
    "show": [],
    "ve1x": [],
    "snapshotxyz": [],
    "xxxpshot": [],
    "lease backup": [],
    "help get more": [],
}


@pytest.mark.parametrize("line", MEANT)
def test_an_unknown_command_gets_a_suggestion_and_runs_nothing(line: str) -> None:
    status, stdout, stderr = coord(line)
    error, hint = stderr.splitlines()
    assert (status, stdout) == (1, "")
    assert error.startswith("Error: unknown ")
    if MEANT[line]:
        assert re.findall("'coord (.+?)'", hint) == MEANT[line]
    else:
        assert hint.startswith("Run 'coord ")


@pytest.mark.parametrize(
    ("word", "hint"),
    [
        ("defrag", "coord needs no defragmentation: it reuses freed space automatically."),
        ("restart", "To restart a node, run 'systemctl restart coord' on its host."),
        ("stop", "To stop a node, run 'systemctl stop coord' on its host."),
        ("stp", "To stop a node, run 'systemctl stop coord' on its host."),
        ("sop", "Did you mean 'coord top'? To stop a node, run 'systemctl stop coord' on its host."),
    ],
)
def test_a_task_that_no_command_does_gets_advice(word: str, hint: str) -> None:
    assert coord(word)[2].splitlines()[1:] == [hint]


def test_suggestions_are_a_sentence() -> None:
    assert coord("health")[2].endswith("\nDid you mean 'coord endpoint health'?\n")
    assert coord("add")[2].endswith(" 'coord put', 'coord member add', 'coord user add' or 'coord role add'?\n")


@pytest.mark.parametrize("word", ["", "x" * 100_000], ids=["empty", "long"])
def test_nothing_is_suggested_for_what_is_no_word(word: str) -> None:
    assert suggest(word, "", list(COMMANDS)) == []


@pytest.mark.slow
def test_each_swap_of_two_letters_leads_to_its_command() -> None:
    for name in COMMANDS:
        for at in range(len(name) - 1):
            typed = name[:at] + name[at + 1] + name[at] + name[at + 2 :]
            assert name in suggest(typed, "", list(COMMANDS)), typed


def test_each_suggested_line_is_one_that_coord_takes() -> None:
    known = dict(commands())
    for line in {line for lines in ELSEWHERE.values() for line in lines if not isinstance(line, Advice)}:
        path, dashes, flags = line.partition(" --")
        command = known[f"coord {path}"]
        assert isinstance(command, Command)
        inherited = known[f"coord {path}".rpartition(" ")[0]].flags
        parse((dashes + flags).split(), (*command.flags, *inherited, *GLOBAL_FLAGS))


def test_each_task_has_one_folder() -> None:
    folders = [{place.split(".")[3] for place, _ in task.values()} for task in TASKS.values()]
    assert sum(map(len, folders)) == len(set().union(*folders)) == len(TASKS)


def test_the_help_and_the_reference_list_each_command_once_under_its_task() -> None:
    in_order = [one for heading, names in TASKS.items() for one in (heading, *names)]
    assert len(in_order) == len(TASKS) + len(COMMANDS)
    assert in_order[:4] == ["Keys", "get", "put", "del"]
    listed = coord("--help")[1].partition("\nTry it:")[0]
    assert ["".join(one) for one in re.findall(r"^(\w.*):$|^  (\S+)  ", listed, re.MULTILINE)] == in_order
    assert re.findall(r"^(?:## |### coord )(.*)", page(), re.MULTILINE) == ["Global flags", *in_order]
