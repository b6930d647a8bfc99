"""Text of the code as Markdown."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final

_CODE: Final = re.compile(
    r"""
    (?P<code>`[^`]+`)                               # marked already
    | (?<!\w)'(?P<quoted>[^']+)'(?!\w)               # no apostrophe
    | (?P<flag>(?<![\w-])--?[a-z][\w-]*(?:=[^\s,;)]+)?)
    | (?P<word><\w+>|\[range_end\]|\bCOORD_\w*[A-Z])
    """,
    re.VERBOSE,
)


def prose(text: str) -> str:
    """Return a text that was written for a terminal, on one line, with flags, variables and commands as code."""
    line = " ".join(text.split())
    marked = _CODE.sub(lambda found: found["code"] or f"`{found['quoted'] or found['flag'] or found['word']}`", line)
    return marked.replace("*", r"\*")


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table."""
    lines = [head, ["---"] * len(head), *rows]
    return "\n".join(f"| {' | '.join(cell.replace('|', chr(92) + '|') for cell in line)} |" for line in lines)


def cells_of(text: str) -> list[list[str]]:
    """Return the cells in each line of a table. The second line is the rule below the head."""
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in text.splitlines()]


def fence(text: str, language: str = "") -> str:
    """Return a block of code."""
    return "\n".join((f"```{language}", text.lstrip("\n").rstrip(), "```"))


def contents(text: str) -> str:
    """Return a table of the sections of a page, with links to the headings in each, but not to single methods."""
    rows: list[list[str]] = []
    above = ""
    for level, title in re.findall(r"^(###?) (.+)$", text, re.MULTILINE):
        anchor = re.sub(r"[^a-z0-9_-]", "", title.lower().replace(" ", "-"))
        if level == "##":
            rows.append([f"[{title}](#{anchor})", ""])
        else:
            rows[-1][1] += f"{'' if above == '##' else ', '}[{title}](#{anchor})"
        above = level
    return table(("section", "in it"), rows)
