"""Parses flags as etcdctl does: anywhere on the line, `--flag value`, `--flag=value`, `--flag=false`, `-wjson`.

Pure. The error texts are those of etcdctl's parser, because scripts match them. The parsers of click and argparse
have other texts, and do not take `--flag=false` for a flag that needs no value.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Literal

from attrs import field, frozen

from coord.command_base.errors import SHOWN_MAX, CommandError, bad_arguments
from coord.text.durations import UNITS_NS, duration_ns
from coord.text.quoting import quote, quote_char
from coord.text.redaction import HIDDEN, hide_login, refuse_secret

type Listed = Literal["key", "lock", "queue", "job", "service", "member", "user", "role"]
"""What the cluster can list."""
type Meaning = Listed | Literal["file", "directory", "topic", "text"] | tuple[str, ...]
"""What an argument or a flag's value is, for Tab. A tuple has all valid values. Nothing is offered for a text."""
_INTEGER: Final = re.compile(r"[+-]?(0[xX][0-9a-fA-F]+|0[bB][01]+|0[oO]?[0-7]+|[1-9][0-9]*|0)\Z")
_TRUE: Final = frozenset({"1", "t", "T", "TRUE", "true", "True"})
_FALSE: Final = frozenset({"0", "f", "F", "FALSE", "false", "False"})
INT64_MAX: Final = 2**63 - 1
UINT64_MAX: Final = 2**64 - 1
_ANY_TEXT: Final = ("PASSWORD", "COMMAND", "NAME=VALUE", "PREFIX")
"""Flags with one of these metavars take arbitrary user data, so their values are not checked for misplaced secrets."""


def text_value(text: str) -> str:
    """Return the text unchanged. This is the value parser of flags that accept any string."""
    return text


def bool_value(text: str) -> bool:
    """Parse a boolean in one of Go's spellings, such as `true`, `False`, `1` or `f`. Raises `ValueError` otherwise."""
    if text in _TRUE:
        return True
    if text in _FALSE:
        return False
    raise ValueError(f"strconv.ParseBool: parsing {quote(text)}: invalid syntax")


def bool_text(text: str) -> str:
    """Validate a boolean as `bool_value` does, but return the string "true" or "false", to be parsed again later."""
    return "true" if bool_value(text) else "false"


def int_value(text: str) -> int:
    """Parse a signed 64-bit integer: decimal, also after a leading 0, or with 0x, 0o or 0b. Raises `ValueError`."""
    return plain_int(text) if text.lstrip("+-").isdigit() else etcdctl_int_value(text)


def etcdctl_int_value(text: str) -> int:
    """Parse like `int_value`, but as octal after a leading 0, as etcdctl reads its `--limit` and `--rev`.

    Raises `ValueError` for anything else.
    """
    match = _INTEGER.match(text)
    if match is None:
        raise ValueError(f"strconv.ParseInt: parsing {quote(text)}: invalid syntax")
    digits = match.group(1)
    is_old_octal = len(digits) > 1 and digits[0] == "0" and digits[1].isdigit()
    value = int(digits, 8) if is_old_octal else int(digits, 0)
    return _in_range(-value if text[0] == "-" else value, text)


def plain_int(text: str, base: int = 10) -> int:
    """Read an argument that is a signed 64-bit integer in `base`; raises `ValueError` for anything else."""
    digits = text.removeprefix("-") if text.startswith("-") else text.removeprefix("+")
    try:
        value = _plain(digits, base)
    except ValueError:
        raise ValueError(f"strconv.ParseInt: parsing {quote(text)}: invalid syntax") from None
    return _in_range(-value if text[0] == "-" else value, text)


def plain_uint(text: str, base: int = 10) -> int:
    """Read an argument that is an unsigned 64-bit integer in `base`; raises `ValueError` for anything else."""
    try:
        value = _plain(text, base)
    except ValueError:
        raise ValueError(f"strconv.ParseUint: parsing {quote(text)}: invalid syntax") from None
    if value > UINT64_MAX:
        raise ValueError(f"strconv.ParseUint: parsing {quote(text)}: value out of range")
    return value


def _plain(digits: str, base: int) -> int:
    # Reject what Python's `int` accepts but etcdctl does not: underscores, non-ASCII digits, and a 0x prefix in base
    # 16.
    if not digits.isascii() or not digits.isalnum() or "x" in digits.lower():
        raise ValueError
    return int(digits, base)


def _in_range(value: int, text: str) -> int:
    if not -INT64_MAX - 1 <= value <= INT64_MAX:
        raise ValueError(f"strconv.ParseInt: parsing {quote(text)}: value out of range")
    return value


def duration_value(text: str) -> float:
    """Read a duration such as `5s`, `1m30s` or `500ms`, in seconds; raises `ValueError` for anything else."""
    return duration_ns(text, quote) / 1e9


def seconds_value(text: str, plain: Callable[[str], int] = int_value) -> int:
    """Parse a duration such as `30s` or `1d` into whole seconds. Raises `ValueError`.

    A number without a unit is parsed by the function `plain`.
    """
    return _count_of("seconds", text, plain)


def days_value(text: str) -> int:
    """Parse a duration such as `90d` or `2w`, or a plain number, into whole days. Raises `ValueError`."""
    return _count_of("days", text, int_value)


def _count_of(unit: str, text: str, plain: Callable[[str], int]) -> int:
    try:
        count, rest = divmod(duration_ns(text), UNITS_NS[unit])
    except ValueError:
        return plain(text)
    if rest:
        raise ValueError(f"{quote(text)} is not a whole number of {unit}")
    return _in_range(count, text)


def list_value(text: str) -> tuple[str, ...]:
    """Read a comma separated list; a flag of this kind may be given several times."""
    return tuple(item.strip() for item in text.split(",")) if text else ()


@frozen
class Flag:
    """The definition of one flag: `--name`, and optionally the one-letter form `-short`.

    `read` converts the flag's text to its value, and raises `ValueError` if it cannot. `metavar` is the placeholder for
    the value in the help, and is empty for a flag that takes no value. `means` says what the value is, if the
    metavar does not: see `completion/argument_types.py`.
    """

    name: str
    help: str
    default: Any = False
    read: Callable[[str], Any] = bool_value
    metavar: str = ""
    short: str = ""
    means: Meaning | None = None

    @property
    def is_bool(self) -> bool:
        """True if the flag alone means `true`."""
        return self.read in (bool_value, bool_text)

    @property
    def label(self) -> str:
        """The flag as etcdctl names it in an error."""
        return f"-{self.short}, --{self.name}" if self.short else f"--{self.name}"

    @property
    def synopsis(self) -> str:
        """The flag as the help lists it. Without a short form it is indented, so that the long forms line up."""
        return f"{'' if self.short else '    '}{self.label} {self.metavar}".rstrip()

    @property
    def full_help(self) -> str:
        """The flag's help, with its default."""
        return self.help if self.is_bool or not self.default else f"{self.help} [default: {self.shown(self.default)}]"

    def check(self, place: str, text: str) -> None:
        """Raise `CommandError` if `text` looks like a secret, and this flag is not meant to take one.

        `place` is the flag or environment variable that held the text, for the error message.
        """
        is_inline_pem = self.name.rpartition("-")[2] in ("cacert", "cert", "key") and "-----BEGIN " in text
        if not (is_inline_pem or self.metavar.startswith(_ANY_TEXT)):
            refuse_secrets(place, text.partition(":")[0] if self.metavar == "NAME[:PASSWORD]" else text)

    def hint(self, text: str) -> str:
        """Return advice on how to correct a value that failed to parse, or an empty string if there is none."""
        if self.read is duration_value and text.replace(".", "", 1).isdecimal():
            return f"a duration needs a unit: {text}s for seconds, {text}ms for milliseconds"
        if self.read is seconds_value:
            return "give a number of seconds, or a duration such as 30s or 5m"
        return ""

    def shown(self, value: Any) -> str:
        """Return `value` as it is written on a command line."""
        if self.read is list_value:
            return ",".join(value)
        if self.read is duration_value:
            return f"{value:g}s"
        return str(value).lower() if self.is_bool else str(value)


HELP: Final = Flag("help", "Show this help and exit.", short="h")


class UnknownFlag(CommandError):
    """A flag that the command does not have. `name` is as it was typed, so it may hold a secret."""

    def __init__(self, text: str, name: str, hint: str) -> None:
        super().__init__(text, hint=hint)
        self.name = name


@frozen
class Parsed:
    """A parsed command line: the values of the flags by name, and the positional arguments (`words`) in order.

    `after_dashes` is how many of `words` followed a `--`, or None if there was no `--`. `ignored` holds warnings about
    parts of the line that have no effect, such as a repeated flag.
    """

    words: tuple[str, ...]
    given: Mapping[str, Any]
    defaults: Mapping[str, Any]
    after_dashes: int | None = None
    rest: tuple[str, ...] = field(default=())
    ignored: tuple[str, ...] = ()

    def on(self, name: str) -> bool:
        """Return the value of a flag that is on or off."""
        return bool(self._value(name))

    def number(self, name: str) -> int:
        """Return the value of an integer flag."""
        return int(self._value(name))

    def seconds(self, name: str) -> float:
        """Return the value of a duration flag, in seconds."""
        return float(self._value(name))

    def text(self, name: str) -> str:
        """Return the value of a text flag."""
        return str(self._value(name))

    def texts(self, name: str) -> tuple[str, ...]:
        """Return the items of a flag that takes a list."""
        return tuple(self._value(name))

    def _value(self, name: str) -> Any:
        return self.given[name] if name in self.given else self.defaults[name]


def parse(
    line: Sequence[str], flags: Iterable[Flag], *, stop_at_word: bool = False, has_command: bool = False
) -> Parsed:
    """Parse `line` into flags and positional arguments. Flags that are not given get their defaults.

    With `stop_at_word`, parsing stops at the first positional argument, which is returned in `rest` with everything
    after it. Raises `CommandError` for an unknown flag, or for a value that is missing or invalid.

    With `has_command`, the second positional argument begins a command to run. A flag or `--` after that word is then
    refused, unless `--` came before it, because the user may have meant it for coord or for that command.
    """
    return _Parser(tuple(flags)).parse(list(line), stop_at_word, has_command)


def repeated(flag: Flag) -> str:
    """Return the warning for a flag that was given several times with different values.

    As in etcdctl, this is not an error and the last value wins, so that users can override a flag in a shell alias.
    """
    return f"--{flag.name} was given more than once with different values: only the last one is used"


def refuse_extra_arguments(line: Parsed, taken: int = 0, hint: str = "") -> None:
    """Raise `CommandError` if the line has more than `taken` positional arguments (S42). etcdctl ignores them."""
    if len(line.words) > taken:
        surplus = " ".join(quote(word[:SHOWN_MAX]) for word in line.words[taken:])
        raise bad_arguments(f"too many arguments: unexpected {surplus}", hint)


def refuse_secrets(place: str, *texts: str) -> None:
    """Raise `CommandError` if one of `texts` looks like a secret. `place` says where it was given by mistake."""
    try:
        for text in texts:
            refuse_secret(place, text)
    except ValueError as error:
        raise CommandError(str(error)) from None


def _without_value(word: str) -> str:
    """Mask a password or login that is attached to an unknown flag, as in `-pWORD`, so that errors do not show it."""
    return re.sub(r"(?s)^(--[a-z-]*password(?!-)|-+[a-z-]+[=: ]|-p(?=.*[^a-z-])).+", rf"\1{HIDDEN}", word)


def _inside_command(word: str) -> CommandError:
    """Return the error for a flag or `--` that stands among the words of a command to run."""
    if word == "--":
        return bad_arguments(
            "'--' comes after the first word of the command to run",
            "give one name and coord's flags, and put '--' before that command",
        )
    # Show only the flag's name, because its value may be a password.
    name = _without_value(word.partition("=")[0]) if word.startswith("--") else word[:2]
    return CommandError(
        f"the flag {name} comes after the first word of the command to run",
        hint=f"if {name} is meant for the command to run, put '--' before that command; if it is meant for coord, "
        f"move {name} before that command",
    )


class _Parser:
    def __init__(self, flags: tuple[Flag, ...]) -> None:
        self._long = {flag.name: flag for flag in (*flags, HELP)}
        self._short = {flag.short: flag for flag in (*flags, HELP) if flag.short}
        self._given: dict[str, Any] = {}
        self._left: list[str] = []
        self._ignored: dict[str, None] = {}

    def parse(self, line: list[str], stop_at_word: bool, has_command: bool) -> Parsed:
        self._left = line[::-1]
        words: list[str] = []
        after_dashes = None
        while self._left:
            word = self._left.pop()
            if has_command and len(words) > 1 and word.startswith("-") and word != "-":
                raise _inside_command(word)
            if word == "--":
                after_dashes = len(self._left)
                words += reversed(self._left)
                self._left.clear()
            elif word.startswith("--"):
                self._parse_long(word)
            elif word.startswith("-") and word != "-":
                self._parse_short(word)
            elif stop_at_word:
                self._left.append(word)
                break
            else:
                words.append(word)
        defaults = {flag.name: flag.default for flag in self._long.values()}
        return Parsed(
            tuple(words), self._given, defaults, after_dashes, tuple(reversed(self._left)), tuple(self._ignored)
        )

    def _parse_long(self, word: str) -> None:
        name, equals, value = word[2:].partition("=")
        if not name or name.startswith("-"):
            raise CommandError(f"bad flag syntax: {word}")
        flag = self._long.get(name)
        if flag is None:
            raise UnknownFlag(f"unknown flag: {_without_value(f'--{name}')}", name, _ABSENT.get(name, ""))
        if equals:
            self._set(flag, value)
        elif flag.is_bool:
            self._set(flag, "true")
        elif self._left:
            self._set(flag, self._left.pop())
        else:
            raise CommandError(f"flag needs an argument: --{name}")

    def _parse_short(self, word: str) -> None:
        letters = word[1:]
        while letters:
            letter = letters[0]
            letters = letters[1:]
            flag = self._short.get(letter)
            if flag is None:
                hint = (
                    _ABSENT.get(letter, "")
                    or "if this is a key, a value or a command's argument that begins with '-', put '--' before it"
                )
                text = f"unknown shorthand flag: {quote_char(letter)} in {_without_value(word)}"
                raise UnknownFlag(text, word[1:].partition("=")[0], hint)
            if letters.startswith("=") and len(letters) > 1:
                self._set(flag, letters[1:])
                return
            if flag.is_bool:
                self._set(flag, "true")
                continue
            if not letters and not self._left:
                raise CommandError(f"flag needs an argument: {quote_char(letter)} in {word}")
            self._set(flag, letters or self._left.pop())
            return

    def _set(self, flag: Flag, text: str) -> None:
        flag.check(f"--{flag.name}", text)
        try:
            value = flag.read(text)
        except ValueError as error:
            message = f"invalid argument {quote(text)} for {quote(flag.label)} flag: {error}"
            raise CommandError(hide_login(message, text), hint=flag.hint(text)) from None
        if flag.read is list_value:
            value = self._given.get(flag.name, ()) + value
        elif self._given.get(flag.name, value) != value:
            self._ignored[repeated(flag)] = None
        self._given[flag.name] = value


_TLS_BY_URL: Final = "coord does not have this flag: remove it, and begin the endpoints with https:// to use TLS"
_NO_DISCOVERY: Final = "coord does not support DNS discovery: list the nodes with --endpoints"
_ABSENT: Final[Mapping[str, str]] = {
    "insecure-transport": _TLS_BY_URL,
    "discovery-srv": _NO_DISCOVERY,
    "discovery-srv-name": _NO_DISCOVERY,
    "insecure-discovery": _NO_DISCOVERY,
    "force-new-cluster": "to turn a data directory into a single-member cluster, run 'coord recover' once instead",
    "auto-defrag": "coord reuses freed space automatically, and needs no defragmentation: remove this flag",
    "d": _NO_DISCOVERY,
    "keepalive-time": "coord keeps its connections alive automatically: remove this flag",
    "keepalive-timeout": "coord keeps its connections alive automatically: remove this flag",
}
