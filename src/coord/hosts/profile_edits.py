"""Edits settings in a profile's TOML file, and keeps its comments, other keys, line ends, mode, owner and links."""

from __future__ import annotations

import os
import stat
import tomllib
from collections.abc import Mapping, Sequence
from pathlib import Path

from coord.client.connection.profile import render_value
from coord.files.atomic_file import write_atomically
from coord.files.text_file import decode_text


def update_profile(path: Path, values: Mapping[str, str | Sequence[str]]) -> None:
    """Atomically set the given keys in a profile file, which must be valid TOML. Raises `OSError`."""
    replace_text(path, with_values(decode_text(path.read_bytes(), keeps_crlf=True), values))


def with_values(toml: str, values: Mapping[str, str | Sequence[str]]) -> str:
    """Return `toml`, which must be valid TOML, with the given keys replaced or added. New lines end like the first."""
    import tomlkit  # imported here, because most commands that import this module edit nothing

    newline = "\r\n" if toml.partition("\n")[0].endswith("\r") else "\n"
    before = tomllib.loads(toml)
    document = tomlkit.parse(toml + newline if toml and not toml.endswith("\n") else toml)
    for key, value in values.items():
        # Quote as in a new profile. tomlkit would use escapes of TOML 1.1, which Python reads only from 3.15 on.
        item = tomlkit.value(render_value(value).replace("\n", newline))
        item.trivia.trail = newline
        if before.get(key) != (value if isinstance(value, str) else list(value)):
            document[key] = item
    return document.as_string()


def replace_text(path: Path, text: str) -> None:
    """Atomically replace a file's content, keeping its mode, owner and any symlink to it. Raises `OSError`."""
    path, found = path.resolve(), path.stat()
    write_atomically(path, text, stat.S_IMODE(found.st_mode), (found.st_uid, found.st_gid), str(os.getpid()))
