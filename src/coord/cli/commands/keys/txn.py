"""`coord txn`: compares, then operations for success and for failure, read from standard input."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from coord.cli.command import Command
from coord.cli.commands.keys.delete import DELETE_FLAGS, confirm_deletes, parse_delete
from coord.cli.commands.keys.get import GET_FLAGS, parse_get
from coord.cli.commands.keys.put import PUT_FLAGS, parse_put
from coord.cli.fence_flag import FENCE, WriteFence
from coord.cli.flags import Flag, Parsed, parse, plain_int
from coord.cli.global_flags import Settings
from coord.cli.stdin import Lines
from coord.cli.stdio import report_ignored, show
from coord.client import op
from coord.client.txn import Compare, Operation
from coord.command_base.errors import EXIT_INPUT, SHOWN_MAX, CommandError, bad_arguments
from coord.protocol.ops import Op
from coord.text.quoting import quote, unquote
from coord.types import CompareResult, CompareTarget

_BLANKS: Final = " \t\r\n\f\v"
"""Only ASCII whitespace separates words. Other Unicode spaces count as part of a word."""
_WORD: Final = re.compile(r"""(?:"(?:[^"\\]++|\\.)*+"|'[^']*+')(?!\S)|([^'"\s]\S*+)|(\S++)""", re.ASCII)
"""Matches one word of a line. A correctly quoted word sets no group. Group 1 is an unquoted word. Group 2 is a
malformed word, whose quote is never closed or closes before the word ends."""
_QUOTED: Final = re.compile(r'\s*+("(?:[^"\\]++|\\.)*+"|`[^`]*+`)')
_RELATION: Final = re.compile(r"\)\s*(\S+)")
_WORDS_MAX: Final = 1_000
_LINES_MAX: Final = 10_000
"""The most lines in one part of a transaction (compares, success or failure operations). No node accepts more."""
_TARGETS: Final = {
    "ver": CompareTarget.VERSION,
    "version": CompareTarget.VERSION,
    "c": CompareTarget.CREATE,
    "create": CompareTarget.CREATE,
    "m": CompareTarget.MOD,
    "mod": CompareTarget.MOD,
    "val": CompareTarget.VALUE,
    "value": CompareTarget.VALUE,
    "lease": CompareTarget.LEASE,
}
_RELATIONS: Final = {
    "=": CompareResult.EQUAL,
    "!=": CompareResult.NOT_EQUAL,
    ">": CompareResult.GREATER,
    "<": CompareResult.LESS,
}
_COMPARE_HINT: Final = (
    'write a compare as: mod("key") > "0"; the fields are create, mod, version, value and lease; the operators '
    "are = != > <"
)
_OPERATION_HINT: Final = (
    "an operation must be put <key> <value>, get <key> or del <key>, optionally with that command's flags"
)


def split_words(line: str) -> list[str]:
    """Split a line into words. Quotes keep spaces inside a word, and double quotes also allow backslash escapes.

    Raises `CommandError` for an unknown escape, and for quotes that do not enclose a whole word.
    """
    words: list[str] = []
    for match in _WORD.finditer(line):
        word = match[0]
        plain = match[1]
        broken = match[2]
        if broken:
            raise _bad_input(
                f"a quote is not closed, or is closed in the middle of a word: {word}",
                "close the quote, and put a space between it and the next word",
            )
        if len(words) == _WORDS_MAX:
            raise _bad_input(
                f"a line has more than {_WORDS_MAX} words", "put quotes around a value that contains spaces"
            )
        if word[0] == '"':
            try:
                words.append(os.fsdecode(unquote(word)))
            except ValueError as error:
                raise CommandError(f"{error}: {word}", status=EXIT_INPUT) from None
        else:
            words.append(plain or word[1:-1])
    return words


def parse_words(words: list[str], flags: Sequence[Flag]) -> Parsed:
    """Parse the words of one input line with `flags`, and warn about ignored flags. Raises `CommandError`."""
    parsed = parse(words, flags)
    if "help" in parsed.given:
        raise CommandError("-h and --help cannot be used in a line of input")
    report_ignored(parsed.ignored)
    return parsed


def parse_compare(line: str) -> Compare:
    """Read one compare, such as `value("key") = "blue"`; raises `CommandError`."""
    name, parenthesis, text = line.partition("(")
    if not parenthesis:
        raise _bad_input(f"malformed comparison: {line}", _COMPARE_HINT)
    key, relation, operand, rest = _compare_parts(text)
    if rest:  # S42: reject trailing text instead of silently ignoring it
        raise _bad_input(f"unexpected text after the comparison: {rest}", "put each compare on its own line")
    if rest is None:
        got = f"{name}({quote(key[:SHOWN_MAX])}) {relation} {quote(operand)}"
        raise _bad_input(f"malformed comparison: {line}; got {got}", _COMPARE_HINT)
    target = _TARGETS.get(name)
    if target is None:
        raise _bad_input(f"malformed comparison: {line} (unknown target {name})", _COMPARE_HINT)
    if relation not in _RELATIONS:
        raise _bad_input(f"malformed comparison: {line} (unknown operator {relation})", _COMPARE_HINT)
    value: int | bytes = operand
    if target is not CompareTarget.VALUE:
        try:
            value = plain_int(os.fsdecode(operand), 16 if target is CompareTarget.LEASE else 10)
        except ValueError:
            raise _bad_input(
                f"invalid txn compare request: {line}",
                "this field must be compared with a number (in hexadecimal for lease)",
            ) from None
    return Compare(target, _RELATIONS[relation], key, value)


def _compare_parts(text: str) -> tuple[bytes, str, bytes, str | None]:
    """Split text such as `"key") = "value"` into key, relation, operand and any trailing text.

    If the text is malformed, the last item is None, and the parts that could not be parsed are empty.
    """
    key = b""
    relation = ""
    operand = b""
    with suppress(ValueError):
        if match := _QUOTED.match(text):
            key = unquote(match[1])
            if match := _RELATION.match(text, match.end()):
                relation = match[1]
                if match := _QUOTED.match(text, match.end()):
                    return key, relation, unquote(match[1]), text[match.end() :].strip(_BLANKS)
    return key, relation, operand, None


def parse_operation(line: str, on_delete: Callable[[Parsed], None] = lambda _: None) -> Operation:
    """Read one operation, such as `put key value --prev-kv`; raises `CommandError`.

    If it is a `del`, its arguments and flags are also passed to `on_delete`.
    """
    words = split_words(line)
    if len(words) < 2:
        raise _bad_input(f"invalid txn compare request: {line}", _OPERATION_HINT)
    kinds = [kind for kind in ("put", "get", "del") if kind.startswith(words[0])]
    if len(kinds) != 1:
        raise _bad_input(f"invalid txn request: {line}", _OPERATION_HINT)
    flags = {"put": PUT_FLAGS, "get": GET_FLAGS, "del": DELETE_FLAGS}[kinds[0]]
    try:
        parsed = parse_words(words[1:], flags)
    except CommandError as failure:
        raise _bad_input(f"invalid txn request: {line}", f"{failure.text}; {_OPERATION_HINT}") from None
    if kinds[0] == "put":
        return op.put(**parse_put(parsed, may_read_stdin=False))
    if kinds[0] == "get":
        get = parse_get(parsed)
        if parsed.on("print-value-only"):
            report_ignored(["--print-value-only is ignored in a transaction"])
        return op.get(get.key, **get.options)
    on_delete(parsed)
    return op.delete(**parse_delete(parsed))


def _bad_input(text: str, hint: str) -> CommandError:
    return CommandError(text, status=EXIT_INPUT, hint=hint)


def _read_part[T](source: Lines, read: Callable[[str], T]) -> list[T]:
    """Read one part of the transaction, which ends at an empty line, and parse each of its lines with `read`."""
    found: list[T] = []
    while True:
        raw = source.next()
        if not raw.endswith(b"\n"):
            raise _bad_input("EOF", "compares, success and failure requests each end with an empty line")
        line = os.fsdecode(raw).strip(_BLANKS)
        if not line:
            return found
        if len(found) == _LINES_MAX:
            raise _bad_input(f"a part of the transaction has more than {_LINES_MAX} lines", "split the transaction")
        found.append(read(line))


def _check_end(source: Lines) -> None:
    """Raise `CommandError` if more input follows the transaction, because it would be silently lost (S42)."""
    has_more = source.has_more()
    if has_more:
        raise _bad_input(
            f"unexpected input after the end of the transaction in line {source.number}: nothing was sent",
            "'coord txn' runs one transaction, and each of its three parts ends at the first empty line",
        )
    if has_more is None:
        report_ignored(
            [
                f"standard input is still open, but the transaction ended in line {source.number}: any further input "
                "is ignored"
            ]
        )


def read_transaction(
    prompt: Callable[[bytes], None], *, is_confirmed: bool = False
) -> tuple[list[Compare], list[Operation], list[Operation]]:
    """Read the compares, the success operations and the failure operations from stdin. Raises `CommandError`.

    Unless `is_confirmed`, a `del` of every key needs confirmation, whichever part it is in.
    """
    source = Lines()
    deletes: list[Parsed] = []
    read_operation = partial(parse_operation, on_delete=deletes.append)
    prompt(b"compares:\n")
    when = _read_part(source, parse_compare)
    prompt(b"success requests (get, put, del):\n")
    then = _read_part(source, read_operation)
    prompt(b"failure requests (get, put, del):\n")
    orelse = _read_part(source, read_operation)
    # Ask only after the third part, or the next line of a pasted transaction would be taken for the answer.
    if not is_confirmed:
        confirm_deletes(deletes)
    _check_end(source)
    return when, then, orelse


def _txn(line: Parsed, settings: Settings) -> None:
    if line.words:
        raise bad_arguments("txn command does not accept argument", "the transaction is read from standard input")
    fencing = WriteFence(line)
    printer = settings.printer("txn")
    prompt = show if line.on("interactive") else lambda _: None
    when, then, orelse = read_transaction(prompt, is_confirmed=line.on("yes"))
    changes_keys = any(one.code is not Op.RANGE for one in (*then, *orelse))
    with settings.writer() as client, fencing.through(client, changes_keys=changes_keys) as fence:
        response = client.txn(when=when, then=then, orelse=orelse, fence=fence)
    show(printer.txn(response))


txn = Command(
    "txn",
    _txn,
    usage="[flags]",
    text="""
    Run a transaction: compare, then put, get and delete, all at one revision.

    Standard input has three parts, each followed by an empty line: compares, operations to run if all of them hold, and
    operations to run otherwise. Each compare or operation is on its own line, and nothing may follow the third part.
    Prints SUCCESS or FAILURE for the part that ran, then the answer to each operation after an empty line.

      compare     create("key") = "0"
                  mod("key") > "5"
                  version("key") != "1"
                  value("key") = "blue"
                  lease("key") = "694d71ddacfda227"
                  (for a key that does not exist create, mod and version are 0)
      operation   put <key> <value>, get <key>, del <key>, with the flags of these commands;
                  double quotes keep spaces, and allow \\n, \\t, \\x00 and \\u00e9

    As in 'coord del', a del with two arguments needs --range. A del of every key asks for confirmation if the
    transaction is typed on a terminal. Otherwise it needs --yes, on its own line or as a flag of this command.

    Under a lock that is lost, neither part runs, and the exit status is 1. A transaction without a put or a del is
    fenced only with --fence.
    """,
    examples="""
    coord txn -i                             # asks for each part
    printf 'create("job/1") = "0"\\n\\nput job/1 mine\\n\\nget job/1\\n\\n' | coord txn
    """,
    flags=(
        Flag("interactive", "Prompt for each of the three parts of the transaction.", short="i"),
        Flag("yes", "Do not ask for confirmation if a del has an empty key that means every key."),
        FENCE,
    ),
)
