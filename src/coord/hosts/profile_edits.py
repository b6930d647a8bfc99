"""Edits settings in a profile's TOML file, preserving its comments, other keys, mode, owner and symbolic links."""

from __future__ import annotations

import os
import stat
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from coord.client.connection.profile import render_value
from coord.files.atomic_file import write_atomically
from coord.files.text_file import decode_text


def update_profile(path: Path, values: Mapping[str, str | Sequence[str]]) -> None:
    """Atomically set the given keys in a profile file, which must be valid TOML. Raises `OSError`."""
    replace_text(path, with_values(decode_text(path.read_bytes()), values))


def with_values(toml: str, values: Mapping[str, str | Sequence[str]]) -> str:
    """Return `toml` with the given keys replaced or appended. It must be valid TOML without tables."""
    left = dict(values)
    lines = []
    for text, table in _statements(toml):
        key = next(iter(table), "")
        new = f"{key} = {render_value(left.pop(key))}" if key in left else text
        lines.append(text if tomllib.loads(new) == table else f"{new}{_comment_of(text, table)}\n")
    lines += [f"{key} = {render_value(value)}\n" for key, value in left.items()]
    return "".join(lines)


def replace_text(path: Path, text: str) -> None:
    """Atomically replace a file's content, keeping its mode, owner and any symlink to it. Raises `OSError`."""
    path, found = path.resolve(), path.stat()
    write_atomically(path, text, stat.S_IMODE(found.st_mode), (found.st_uid, found.st_gid), str(os.getpid()))


def _statements(text: str) -> Iterator[tuple[str, dict[str, Any]]]:
    """Split TOML into statements, and yield each one's text with its parsed value. Comments and blanks parse as {}.

    A value can span several lines, so lines are added until the statement parses.
    """
    statement = ""
    for line in text.removesuffix("\n").split("\n"):
        is_first = not statement
        statement = f"{statement}{line}\n"
        if is_first or any(mark in line for mark in "\"']"):
            with suppress(tomllib.TOMLDecodeError):
                yield statement, tomllib.loads(statement)
                statement = ""


def _comment_of(statement: str, table: dict[str, Any]) -> str:
    """Return the comment that follows a value, with the spaces before it."""
    for position in range(statement.rfind("\n", 0, -1) + 1, len(statement)):
        with suppress(tomllib.TOMLDecodeError):
            if statement[position] == "#" and tomllib.loads(statement[:position]) == table:
                return statement[len(statement[:position].rstrip()) : -1]
    return ""
