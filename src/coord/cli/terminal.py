"""Tells whether a person reads the output, and colours it. Output for a pipe or a file is never styled."""

from __future__ import annotations

import os
from typing import Final, Literal, TextIO

import click

type Tone = Literal["good", "warning", "bad", "strong"]
CHANGE_TONES: Final[dict[str, Tone]] = {"added": "good", "changed": "warning", "removed": "bad"}
"""The colours of the lines of a diff."""
_COLOURS: Final = {"good": "green", "warning": "yellow", "bad": "red"}


def can_redraw(stream: TextIO) -> bool:
    """Return whether `stream` is a terminal that understands escape sequences."""
    return stream.isatty() and os.environ.get("TERM") != "dumb"


def toned(text: str, tone: Tone, stream: TextIO) -> str:
    """Return `text` in the colour of `tone`, if `stream` shows colours. Stored text must be escaped beforehand."""
    if os.environ.get("NO_COLOR") or not can_redraw(stream):
        return text
    return click.style(text, fg=_COLOURS.get(tone), bold=tone == "strong" or None)
