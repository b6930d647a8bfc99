"""Answers a shell's request for completions: splits its line into words, and writes the offer for its script."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NoReturn

from attrs import define

from coord.cli.completion.candidates import Offer, offer
from coord.cli.completion.names import names_in_cluster
from coord.cli.stdio import discard, show

_REDIRECTION: Final = re.compile(r"\d*[<>&]*[<>][&|]?")
_ESCAPED_IN_QUOTES: Final = {'"': '"\\$`', "'": ""}
_ESCAPED_IN_FISH_QUOTES: Final = {'"': '"\\$', "'": "'\\"}


@define
class _Word:
    text: str = ""
    open_quote: str = ""
    is_redirected: bool = False
    """True for the file after `<` or `>`, which is no argument."""


def complete(shell: str, arguments: Sequence[str]) -> NoReturn:
    """Print the answer to a completion script, and end the process. An error would spoil the user's prompt."""
    discard(sys.stderr.fileno())
    with suppress(Exception, KeyboardInterrupt):
        lines = _answer_to_old_script(shell) if shell.endswith("_complete") else answer(shell, *arguments)
        show(b"".join(os.fsencode(line) + b"\n" for line in lines))
    os._exit(0)  # an ordinary exit would wait for a thread that still waits for the cluster


def answer(shell: str, to_cursor: str, whole: str, replaced: str = "") -> list[str]:
    """Return the lines that `scripts.py` describes. `replaced` is the end of `to_cursor` that bash will replace."""
    *before, current = _split(to_cursor, shell)
    if current.is_redirected:
        return ["files"]
    after = _split(whole, shell)[len(before) + 1 :]
    found = offer(_arguments(before)[1:], current.text, _arguments(after), names_in_cluster)
    if isinstance(found, str):
        return [found]
    kind = "folders" if any(word.endswith("/") for word in found) else "words"
    if shell != "bash":
        return [kind, *(f"{word}\t{about}" if about else word for word, about in found.items())]
    # bash inserts an offer as it is, and only after the last `:`, `=` or open quote.
    kept = _split(to_cursor.removesuffix(replaced), shell)[-1]
    return [kind, *(_quoted_for_bash(word.removeprefix(kept.text), kept.open_quote) for word in found)]


def _split(line: str, shell: str) -> list[_Word]:
    """Split a line as the shell would, but run nothing. The last word may be empty, or have an open quote."""
    escaped = _ESCAPED_IN_FISH_QUOTES if shell == "fish" else _ESCAPED_IN_QUOTES
    words = [_Word()]
    has_begun = False
    at = 0
    while at < len(line):
        word, char, following = words[-1], line[at], line[at + 1 : at + 2]
        redirection = None if word.open_quote or (has_begun and char.isdigit()) else _REDIRECTION.match(line, at)
        at += 1
        if char == "\\" and following == "\n" and word.open_quote != "'":
            at += 1
        elif redirection or (char in " \t\n" and not word.open_quote):
            words += [_Word()] if has_begun else []
            has_begun = False
            if redirection:
                words[-1].is_redirected, at = True, redirection.end()
        else:
            has_begun = True
            if char == "\\" and (not word.open_quote or following in escaped[word.open_quote]):
                word.text += following
                at += 1
            elif char in (word.open_quote or "'\""):
                word.open_quote = "" if word.open_quote else char
            else:
                word.text += char
    return words


def _arguments(words: Sequence[_Word]) -> list[str]:
    """Return the words that the command would get, as far as `~` and exported variables decide that."""
    texts = [os.path.expandvars(re.sub(r"^~/", "$HOME/", word.text)) for word in words if not word.is_redirected]
    while texts and re.match(r"\w+=", texts[0]):  # fish passes the assignments before the command too
        del texts[0]
    return texts


def _quoted_for_bash(text: str, open_quote: str) -> str:
    if not open_quote:
        return re.sub(r"[^\w/.,:=@%+\x80-\U0010ffff-]", r"\\\g<0>", text)
    # Leave the quotes for what is special within them. A backslash would not protect `!` inside double quotes.
    # Single quotes may be those of `$'…'`, in which a backslash is special.
    special = r"['\\]" if open_quote == "'" else r'["\\$`!]'
    quoted = re.sub(special, rf"{open_quote}\\\g<0>{open_quote}", text)
    # readline takes a quote at the start of an offer for the opening one, and a quote at its end for the closing one.
    return open_quote * quoted.startswith(open_quote) + quoted + open_quote * quoted.endswith(open_quote)


def _answer_to_old_script(request: str) -> list[str]:
    """Answer a script of click, which users have saved from coord 2. It does not quote, so it gets no stored names."""
    words = _split(os.environ["COMP_WORDS"], "bash")
    *before, current = words if request == "fish_complete" else [*words, _Word()][: int(os.environ["COMP_CWORD"]) + 1]
    found: Offer = offer(_arguments(before)[1:], current.text, (), lambda *_: [])
    items = [("file", current.text)] if isinstance(found, str) else [("plain", word) for word in found]
    return [f"{kind}\n{word or '_'}\n_" if request == "zsh_complete" else f"{kind},{word}" for kind, word in items]
