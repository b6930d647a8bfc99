"""Lays out the help for a terminal, at that terminal's width. The help for a pipe has fixed lines: see `command.py`."""

from __future__ import annotations

import re
import shutil
import sys
import textwrap
from collections.abc import Sequence
from itertools import groupby
from typing import Final

from coord.cli.flags import Flag
from coord.cli.terminal import toned

_WIDTH_MIN: Final = 30
_WIDTH_MAX: Final = 120
"""Longer lines are hard to read."""
_NAME_WIDTH_MAX: Final = 28
_SHELL_WORD: Final = re.compile(r"""#.*|(?:'[^']*'|"(?:\\.|[^"\\])*"|\\.|\S)+""")


class HelpPage:
    """The help of one command or group. A section without content is left out."""

    def __init__(self, usage: str, about: str) -> None:
        self._width = max(_WIDTH_MIN, min(shutil.get_terminal_size().columns, _WIDTH_MAX))
        first, *more = self._wrapped(re.sub(" +", " ", usage), "Usage: ", " " * 9)
        self._lines = [_heading("Usage") + first.removeprefix("Usage:"), *more]
        self.add_text(about, "  ")

    @property
    def text(self) -> str:
        """The whole page."""
        return "\n".join(self._lines) + "\n"

    def add_text(self, text: str, margin: str = "") -> None:
        """Add paragraphs. An indented line is an example or a table's row, so it is not joined with others."""
        for paragraph in filter(None, text.split("\n\n")):
            self._lines.append("")
            for is_indented, lines in groupby(paragraph.splitlines(), lambda line: line.startswith(" ")):
                if not is_indented:
                    self._lines += self._wrapped(" ".join(lines), margin, margin)
                elif (rows := [margin + line for line in lines])[0].lstrip().startswith("coord "):
                    self._add_commands(rows)
                else:
                    self._add_rows(rows)

    def add_examples(self, examples: str) -> None:
        """Add lines to paste into a shell."""
        if examples:
            self._lines += ["", _heading("Examples")]
            self._add_commands([f"  {line}" for line in examples.splitlines()])

    def add_flags(self, title: str, flags: Sequence[Flag]) -> None:
        """Add flags, each with its help and default."""
        rows = [(flag.synopsis, flag.full_help) for flag in flags]
        room = min(_NAME_WIDTH_MAX, self._width // 3)
        self.add_list(title, rows, max((len(name) for name, _ in rows if len(name) <= room), default=room))

    def add_list(self, title: str, rows: Sequence[tuple[str, str]], name_width: int) -> None:
        """Add names, each with a text beside it. A name that is wider than `name_width` gets a line of its own."""
        if rows:
            self._lines += ["", _heading(title)]
        margin = " " * (name_width + 4)
        for name, text in rows:
            if len(name) > name_width:
                self._lines += [f"  {name}", *self._wrapped(text, margin, margin)]
            else:
                self._lines += self._wrapped(text, f"  {name}".ljust(len(margin)), margin)

    def _add_rows(self, rows: Sequence[str]) -> None:
        for row in rows:
            # Wrap within the last column, unless that is too narrow.
            column = max(gap.end() for gap in re.finditer("^ +|  +", row))
            column = column if column <= self._width // 2 else len(row) - len(row.lstrip())
            self._lines += self._wrapped(row[column:], row[:column], " " * column)

    def _add_commands(self, lines: Sequence[str]) -> None:
        """Add command lines. If one is too long, all comments move above their commands, so that none is ambiguous."""
        if all(len(line) <= self._width for line in lines):
            self._lines += lines
            return
        for line in lines:
            margin = line.removesuffix(line.lstrip())
            first, *words = _SHELL_WORD.findall(line)
            if words and words[-1].startswith("#"):
                self._lines += self._wrapped(words.pop().lstrip("# "), f"{margin}# ", f"{margin}# ")
            self._lines.append(margin + first)
            # Break only between the shell's words, and with a backslash, so that the pasted lines are one command.
            for place, word in enumerate(words, 1):
                if len(self._lines[-1]) + len(f" {word} \\" if place < len(words) else f" {word}") <= self._width:
                    self._lines[-1] += f" {word}"
                else:
                    self._lines[-1] += " \\"
                    self._lines.append(f"{margin}  {word}")

    def _wrapped(self, text: str, first: str, later: str) -> list[str]:
        # A flag or a path that is split could not be copied or searched for.
        return textwrap.wrap(
            text,
            self._width,
            initial_indent=first,
            subsequent_indent=later,
            break_long_words=False,
            break_on_hyphens=False,
        )


def _heading(title: str) -> str:
    return toned(f"{title}:", "strong", sys.stdout)
