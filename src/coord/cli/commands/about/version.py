"""`coord version`: prints the version of coord and of its client protocol."""

from __future__ import annotations

from typing import Final

from coord.cli.command import Command
from coord.cli.flags import Parsed, refuse_extra_arguments
from coord.cli.global_flags import Settings
from coord.cli.stdio import show

API_VERSION: Final = "1.0"
"""The version of the client protocol, `coord.v1`, as `coord version` prints it."""


def _version(line: Parsed, settings: Settings) -> None:
    refuse_extra_arguments(line)
    import coord

    show(f"coord version: {coord.__version__}\nAPI version: {API_VERSION}\n".encode())


version = Command(
    "version",
    _version,
    usage="",
    text="Print the version.",
    examples="""
    coord version
    coord --version
    """,
)
