"""Tells what belongs at each place of a command, from the words of its usage and the metavars of its flags.

A word such as `name` says too little. The `Command` or the `Flag` then declares what it `means`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from coord.cli.command import Command
from coord.cli.flags import Flag, Meaning

MEANINGS: Final[Mapping[str, Meaning]] = {
    "file": "file",
    "file or url": "file",
    "file|url": "file",
    "template": "file",
    "dir": "directory",
    "directory or url": "directory",
    "key": "key",
    "range_end": "key",
    "end": "key",
    "prefix": "key",
    "prefixes": "key",
    "queue": "queue",
    "service": "service",
    "name or id": "member",
    "user": "user",
    "role": "role",
}
_NO_ARGUMENTS: Final = re.compile(r"\[?-- .*|\(without .*|\[[^\[\]]*flags\]|--[a-z-]+(=\S+| [A-Z<]\S+)?")
"""Matches what a usage has besides arguments: a command to run, a remark, and flags with their values."""
_ARGUMENT: Final = re.compile(r"(?:<(?P<a>[^>]+)>|\[(?P<b>[\w ]+)|(?P<bare>\w[\w|=,]*))(?P<repeats> ?(?:…|\.\.\.))?")


def meaning_of_flag(flag: Flag) -> Meaning:
    """Return what the flag's value is, or each item if it is a list."""
    return ("true", "false") if flag.is_bool else flag.means or _meaning(flag.metavar.removesuffix(",…"))


def meanings_after(command: Command, words: Sequence[str]) -> Iterator[Meaning]:
    """Yield what the argument after `words` is, in each form of the command that begins with them."""
    for form in forms_of(command):
        meanings = [_meaning_of_argument(command, argument) for argument in form]
        if form and (form[-1]["repeats"] or meanings[-1] == "topic"):
            meanings += meanings[-1:] * len(words)
        pairs = zip(words, meanings, strict=False)
        if all(word in meaning for word, meaning in pairs if isinstance(meaning, tuple) and len(meaning) == 1):
            yield from meanings[len(words) :][:1]


def forms_of(command: Command) -> list[list[re.Match[str]]]:
    """Return the arguments of each alternative in the command's usage."""
    return [list(_ARGUMENT.finditer(form)) for form in re.split(r" \| |, or ", _NO_ARGUMENTS.sub("", command.usage))]


def word_of(argument: re.Match[str]) -> str:
    """Return an argument's word without its brackets."""
    return argument["a"] or argument["b"] or argument["bare"]


def _meaning_of_argument(command: Command, argument: re.Match[str]) -> Meaning:
    word = word_of(argument)
    if argument["bare"] and word.islower():  # it stands for itself, as in `locks break`
        return tuple(word.split("|"))
    return command.means.get(word) or _meaning(word)


def _meaning(word: str) -> Meaning:
    return MEANINGS.get(word.lower()) or (tuple(word.split("|")) if "|" in word and word.islower() else "text")
