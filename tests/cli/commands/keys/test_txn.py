"""The syntax of `coord txn`. S42: no part of its input is ignored."""

from __future__ import annotations

import os
import random
import sys

import pytest

from coord.cli import stdin as cli_stdin
from coord.cli.commands.keys.txn import parse_compare, parse_operation, read_transaction, split_words
from coord.client import op
from coord.client.txn import Compare
from coord.command_base.errors import CommandError
from coord.types import CompareResult, CompareTarget, SortOrder, SortTarget
from simulators.fuzz.txn_input import read, try_surplus


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("put a b", ["put", "a", "b"]),
        ('put "a b" c', ["put", "a b", "c"]),
        (r'put "a\"b\n" c', ["put", 'a"b\n', "c"]),
        ("put 'a b' 'c \"d\"'", ["put", "a b", 'c "d"']),
        ('put a ""', ["put", "a", ""]),
        ("  put   a ", ["put", "a"]),
    ],
)
def test_a_line_is_split_into_words(line: str, words: list[str]) -> None:
    assert split_words(line) == words


def test_an_invalid_escape_is_refused() -> None:
    with pytest.raises(CommandError) as caught:
        split_words(r'put "\q" x')
    assert caught.value.status == 3


@pytest.mark.parametrize(
    ("line", "compare"),
    [
        ('value("k") = "v"', Compare(CompareTarget.VALUE, CompareResult.EQUAL, b"k", b"v")),
        ('val("k") != "v"', Compare(CompareTarget.VALUE, CompareResult.NOT_EQUAL, b"k", b"v")),
        ('ver("k") > "1"', Compare(CompareTarget.VERSION, CompareResult.GREATER, b"k", 1)),
        ('c("k") < "1"', Compare(CompareTarget.CREATE, CompareResult.LESS, b"k", 1)),
        ('mod("k") = "-1"', Compare(CompareTarget.MOD, CompareResult.EQUAL, b"k", -1)),
        ('lease("k") = "7b"', Compare(CompareTarget.LEASE, CompareResult.EQUAL, b"k", 0x7B)),
        ('value("a(b)\\x00") = "\\u00e9"', Compare(CompareTarget.VALUE, CompareResult.EQUAL, b"a(b)\0", "é".encode())),
    ],
)
def test_compares_are_parsed(line: str, compare: Compare) -> None:
    assert parse_compare(line) == compare


@pytest.mark.parametrize(
    "line",
    ["", "value", 'value("k")', 'value("k") =', 'value("k") = v', 'mod("k")>"0"', 'mod("k") == "0"', 'm("k") = ""'],
)
def test_an_invalid_compare_is_refused(line: str) -> None:
    with pytest.raises(CommandError) as caught:
        parse_compare(line)
    assert caught.value.status == 3
    assert caught.value.hint


def test_operations_take_the_flags_of_their_commands() -> None:
    assert parse_operation("put k v --prev-kv --lease=7b") == op.put(b"k", b"v", lease=0x7B, prev_kv=True)
    assert parse_operation("put k --ignore-value") == op.put(b"k", b"", ignore_value=True)
    assert parse_operation("del k --prefix") == op.delete(b"k", range_end=b"l")
    assert parse_operation("get k l --limit=2 --keys-only --sort-by=mod" + "ify --order=descend") == op.get(
        b"k",
        range_end=b"l",
        limit=2,
        revision=0,
        sort_order=SortOrder.DESCEND,
        sort_target=SortTarget.MOD,
        serializable=False,
        keys_only=True,
        count_only=False,
    )


@pytest.mark.parametrize(("line", "status"), [("put", 3), ("move a b", 3), ("get a --bogus", 3), ("put a", 128)])
def test_an_invalid_operation_is_refused(line: str, status: int) -> None:
    with pytest.raises(CommandError) as caught:
        parse_operation(line)
    assert caught.value.status == status


@pytest.mark.parametrize("rest", [' mod("k") < "1"', " && x", " # old", '"', "\u00a0"])
def test_nothing_may_follow_a_compare(rest: str) -> None:
    with pytest.raises(CommandError, match="unexpected text after the comparison"):
        parse_compare(f'value("k") = "old"{rest}')


@pytest.mark.parametrize("line", ['del "a', "del 'a", 'del "a"z', "del 'a''z'", 'put a "b c', "del a -h"])
def test_no_character_of_an_operation_is_ignored(line: str) -> None:
    with pytest.raises(CommandError) as caught:
        parse_operation(line)
    assert caught.value.status == 3


def test_quotes_within_a_word_and_spaces_of_unicode_belong_to_it() -> None:
    assert split_words('put a\u00a0b {"it\'s":1}') == ["put", "a\u00a0b", '{"it\'s":1}']


def test_flags_without_effect_are_reported(capsys: pytest.CaptureFixture[str]) -> None:
    assert parse_operation("get k --limit=1 --limit=2 --print-value-only") == parse_operation("get k --limit=2")
    assert capsys.readouterr().err.splitlines() == [
        "Warning: --limit was given more than once with different values: only the last one is used",
        "Warning: --print-value-only is ignored in a transaction",
    ]


def test_only_blank_lines_may_follow_the_transaction() -> None:
    first = "\nput a 1\n\n\n"
    assert read(first + " \r\n\n") == read(first) == ([], [op.put(b"a", b"1")], [])
    assert read(first + "\n" * 100_000 + "put b 2") is read(first + first) is None


def test_random_extra_input_is_obeyed_or_refused() -> None:
    for seed in range(200):
        try_surplus(random.Random(seed))


def test_a_pipe_that_stays_open_is_reported(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(cli_stdin, "END_WAIT_S", 0)
    ours, theirs = os.pipe()
    with os.fdopen(ours) as stdin, os.fdopen(theirs, "wb", buffering=0) as pipe:
        monkeypatch.setattr(sys, "stdin", stdin)
        pipe.write(b"\n\n\n")
        assert read_transaction(lambda _: None) == ([], [], [])
    assert "still open, but the transaction ended in line 3: any further input is ignored" in capsys.readouterr().err
