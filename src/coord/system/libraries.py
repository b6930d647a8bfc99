"""Says what to install when coord cannot import one of its libraries, as after `pip install --no-deps`.

Nothing is checked in advance, because most commands need only some of the libraries. This module must work without any
of them. Commands import it only after a failure, to start faster.
"""

from __future__ import annotations

import sys
from traceback import walk_tb
from typing import Final

from coord.text.shell import for_shell

REQUIREMENTS: Final = {
    "attr": "attrs>=26.2",
    "attrs": "attrs>=26.2",
    "bcrypt": "bcrypt>=5.1",
    "cbor2": "cbor2>=6.4.1,<7",
    "click": "click>=8.5.1",
    "crc32c": "crc32c>=2.9",
    "cronsim": "cronsim>=2.9",
    "cryptography": "cryptography>=51.0.1",
    "h11": "h11>=0.16",
    "h2": "h2>=4.4.1",
    "lmdb": "lmdb>=3.1,<4",
    "orjson": "orjson>=3.13",
    "rich": "rich>=15",
    "structlog": "structlog>=26.1",
    "tomlkit": "tomlkit>=0.15.3",
    "trio": "trio>=0.35,<1",
    "trio_websocket": "trio-websocket>=0.12.2,<1",
    "websockets": "websockets>=17.4,<18",
    "yaml": "pyyaml>=6.0.5",
}
"""The dependencies of `pyproject.toml`, by the name of their module."""


class MissingLibraryError(RuntimeError):
    """A child process could not import a library. The text is the child's `installation_advice`."""


def installation_advice(error: BaseException) -> str:
    """Return one line that says what to install, if a failed import of a library by coord has caused `error`.

    Return an empty string for any other error.
    """
    if isinstance(error, MissingLibraryError):
        return str(error)
    if isinstance(error, BaseExceptionGroup):
        return next(filter(None, map(installation_advice, error.exceptions)), "")
    if not isinstance(error, ImportError) or (requirement := REQUIREMENTS.get(_imported_by_coord(error))) is None:
        return ""
    reason = str(error).strip().partition("\n")[0]
    return (
        f"coord cannot import the Python package {requirement.partition('>')[0]} ({reason}). Install coord with all "
        f"its dependencies, or add this one with: {for_shell(sys.executable, '-m', 'pip', 'install', requirement)}"
    )


def _imported_by_coord(error: ImportError) -> str:
    """Return the top-level package that coord was importing, or an empty string if the import was someone else's.

    The name in the error is not enough. A user's test may import `yaml` too, and a library may lack a dependency of its
    own, which installing that library brings along.
    """
    imported = (error.name or "").partition(".")[0]
    for frame, _ in reversed(list(walk_tb(error.__traceback__))):
        package = str(frame.f_globals.get("__package__") or frame.f_globals.get("__name__")).partition(".")[0]
        if package == "coord":
            return imported
        if package != "importlib" and frame.f_code.co_name != "find_spec":  # import hooks have a `find_spec`
            imported = package if frame.f_code.co_name == "<module>" else ""
    return ""
