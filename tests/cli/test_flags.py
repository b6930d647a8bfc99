"""Flags are parsed as etcdctl parses them, and rejected with the same messages."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.cli.commands.keys.get import GET_FLAGS, parse_get
from coord.cli.commands.keys.put import PUT_FLAGS, parse_put
from coord.cli.commands.locks.lock import lock
from coord.cli.flags import (
    Flag,
    Parsed,
    duration_value,
    etcdctl_int_value,
    int_value,
    list_value,
    parse,
    plain_int,
    plain_uint,
    text_value,
)
from coord.cli.global_flags import settings_of
from coord.command_base.errors import CommandError
from coord.text.quoting import quote, quote_char, unquote

FLAGS = (
    Flag("prefix", ""),
    Flag("interactive", "", short="i"),
    Flag("limit", "", 0, etcdctl_int_value, "N"),
    Flag("write-out", "", "simple", text_value, "FORMAT", "w"),
    Flag("endpoints", "", ("here",), list_value, "LIST"),
    Flag("wait", "", 5.0, duration_value, "DURATION"),
)


def read(line: str) -> Parsed:
    return parse(line.split(), FLAGS)


def test_flags_may_appear_anywhere() -> None:
    for line in ("a b --prefix --limit 3", "--prefix a --limit=3 b", "--limit 3 a --prefix=true b"):
        parsed = read(line)
        assert parsed.words == ("a", "b")
        assert parsed.on("prefix")
        assert parsed.number("limit") == 3


def test_an_omitted_flag_has_its_default() -> None:
    parsed = read("")
    assert (parsed.on("prefix"), parsed.number("limit"), parsed.text("write-out")) == (False, 0, "simple")
    assert parsed.seconds("wait") == 5.0


def test_a_boolean_flag_consumes_no_argument() -> None:
    assert read("--prefix false").words == ("false",)
    assert not read("--prefix=false").on("prefix")


@pytest.mark.parametrize("line", ["-wjson", "-w=json", "-w json", "--write-out=json", "-iw json", "-iwjson"])
def test_short_flags(line: str) -> None:
    assert read(line).text("write-out") == "json"


def test_dashes_end_the_flags() -> None:
    parsed = read("a -- --prefix -x")
    assert parsed.words == ("a", "--prefix", "-x")
    assert parsed.after_dashes == 2
    assert not parsed.on("prefix")
    assert read("a").after_dashes is None


def test_a_single_dash_is_a_positional_argument() -> None:
    assert read("- a").words == ("-", "a")


def test_parsing_may_stop_at_the_first_positional_argument() -> None:
    parsed = parse(["--prefix", "get", "--limit"], FLAGS, stop_at_word=True)
    assert parsed.rest == ("get", "--limit")
    assert parsed.on("prefix")


def test_repeated_list_flags_accumulate() -> None:
    assert read("--endpoints=a,b --endpoints c").given["endpoints"] == ("a", "b", "c")


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("--bogus", "unknown flag: --bogus"),
        ("--pre", "unknown flag: --pre"),
        ("-x", "unknown shorthand flag: 'x' in -x"),
        ("-ix", "unknown shorthand flag: 'x' in -ix"),
        ("--limit", "flag needs an argument: --limit"),
        ("-w", "flag needs an argument: 'w' in -w"),
        ("---x", "bad flag syntax: ---x"),
        ("--=x", "bad flag syntax: --=x"),
        ("--limit=", 'invalid argument "" for "--limit" flag: strconv.ParseInt: parsing "": invalid syntax'),
        ("--limit 08", 'invalid argument "08" for "--limit" flag: strconv.ParseInt: parsing "08": invalid syntax'),
        ("-i=maybe", 'invalid argument "maybe" for "-i, --interactive" flag: strconv.ParseBool: parsing "maybe"'),
        ("--wait=5", 'invalid argument "5" for "--wait" flag: time: missing unit in duration "5"'),
    ],
)
def test_invalid_flags_are_refused(line: str, text: str) -> None:
    with pytest.raises(CommandError, match="^" + re.escape(text)) as caught:
        read(line)
    assert caught.value.status == 1


def test_a_flag_of_the_command_to_run_is_sent_behind_the_dashes() -> None:
    with pytest.raises(CommandError) as caught:
        read("name sh -x")
    assert "a command's argument that begins with '-', put '--' before it" in caught.value.hint


@pytest.mark.parametrize("flag", ["insecure-transport", "discovery-srv", "force-new-cluster"])
def test_unsupported_flags_of_etcdctl_are_refused_with_a_reason(flag: str) -> None:
    with pytest.raises(CommandError, match=f"unknown flag: --{flag}") as caught:
        read(f"--{flag} x")
    assert caught.value.hint


@pytest.mark.parametrize(
    ("text", "value"),
    [("10", 10), ("-7", -7), ("+7", 7), ("0x1F", 31), ("017", 17), ("08", 8), ("0b11", 3), ("0", 0)],
)
def test_integers(text: str, value: int) -> None:
    assert int_value(text) == value


def test_only_the_flags_of_etcdctl_are_octal_after_a_zero() -> None:
    assert parse(["--permits=010"], lock.flags).number("permits") == 10
    assert parse(["--limit=010"], GET_FLAGS).number("limit") == 8


def test_integers_have_64_bits() -> None:
    assert plain_int(str(2**63 - 1)) == 2**63 - 1
    assert plain_int(str(-(2**63))) == -(2**63)
    for text in (str(2**63), str(-(2**63) - 1)):
        with pytest.raises(ValueError, match="value out of range"):
            plain_int(text)
        with pytest.raises(ValueError, match="value out of range"):
            int_value(text)


def test_ids_of_members_use_all_64_bits() -> None:
    assert plain_uint("f" * 16, 16) == 2**64 - 1
    with pytest.raises(ValueError, match=r"ParseUint: .* value out of range"):
        plain_uint("1" + "0" * 16, 16)


@pytest.mark.parametrize("text", ["", "x", "0x1", "1_0", " 1", "-1", "+1", "٣", "g"])
def test_an_invalid_id_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"ParseUint: .* invalid syntax"):
        plain_uint(text, 16)
    if text not in ("-1", "+1"):
        with pytest.raises(ValueError, match=r"ParseInt: .* invalid syntax"):
            plain_int(text, 16)


@pytest.mark.parametrize("text", ["", "x", "1_0", " 1", "1 ", "--1", "+-1", "0x1", "٣", "-"])
def test_an_invalid_integer_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="invalid syntax"):
        plain_int(text)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("5s", 5), ("1m30s", 90), ("500ms", 0.5), ("1.5h", 5400), ("0", 0), ("-2s", -2), (".5s", 0.5), ("1h1m1s", 3661)],
)
def test_durations(text: str, seconds: float) -> None:
    assert duration_value(text) == pytest.approx(seconds)


@pytest.mark.parametrize("text", ["", "s", "5", "5y", "5s5", ".s", "1 2s", "-"])
def test_an_invalid_duration_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="time: "):
        duration_value(text)


@pytest.mark.slow
@given(st.binary())
def test_quoting_loses_nothing(data: bytes) -> None:
    assert unquote(quote(data)) == data
    assert quote(data).isprintable()


def test_quoting_matches_go() -> None:
    data = b"a\x7fb\xc2\x80\xe2\x80\xa8z\xf0\x9f\x98\x80\x1b\xff\n\"'\\"
    assert quote(data) == r'"a\x7fb\u0080\u2028z😀\x1b\xff\n\"' + r"""'\\" """.strip()
    assert quote_char("'") == r"'\''"


@pytest.mark.parametrize(
    "text", ['"', '"a', '"a"b"', r'"\q"', r'"\x1"', r'"\u12"', r'"\400"', r'"\ud800"', "`a`b`", "a"]
)
def test_unquoting_refuses_malformed_text(text: str) -> None:
    with pytest.raises(ValueError, match="invalid syntax"):
        unquote(text)


def test_backquotes_and_octal() -> None:
    assert unquote(r"`a\n`") == rb"a\n"
    assert unquote(r'"\101\u00e9"') == "Aé".encode()


def test_a_duration_without_a_unit_gets_a_hint() -> None:
    wait = Flag("wait", "", 1.0, duration_value, "DURATION")
    with pytest.raises(CommandError) as caught:
        parse(["--wait=1.5"], [wait])
    assert caught.value.hint == "a duration needs a unit: 1.5s for seconds, 1.5ms for milliseconds"
    with pytest.raises(CommandError) as caught:
        settings_of(parse([], []), {"COORD_COMMAND_TIMEOUT": "5"})
    assert caught.value.hint.startswith("a duration needs a unit: 5s")
    assert settings_of(parse([], []), {"COORD_COMMAND_TIMEOUT": "5s\n"}).command_timeout_s == 5


@pytest.mark.parametrize(
    ("words", "flags", "take"),
    [
        ("greeting hello world", PUT_FLAGS, partial(parse_put, may_read_stdin=False)),
        ("a b world", GET_FLAGS, parse_get),
        ("a b world --prefix", GET_FLAGS, parse_get),
    ],
)
def test_extra_arguments_are_not_ignored(words: str, flags: Sequence[Flag], take: Callable[[Parsed], object]) -> None:
    """Otherwise `coord put greeting hello world` would silently put "hello"."""
    with pytest.raises(CommandError, match='too many arguments: unexpected "world"') as caught:
        take(parse(words.split(), flags))
    assert "quotes" in caught.value.hint
