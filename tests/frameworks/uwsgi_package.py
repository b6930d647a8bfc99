"""Prints the package that gives this Python a command `uwsgi`.

`uwsgi` links against libpython, which not every build of Python has. `pyuwsgi` is the same server, built as a module.
"""

from __future__ import annotations

import sysconfig
from collections.abc import Mapping
from pathlib import Path


def package(build: Mapping[str, str]) -> str:
    # Look for the files, because conda-forge's Python names a library that it does not ship.
    files = (Path(build[place], build[name]) for place in ("LIBDIR", "LIBPL") for name in ("LDLIBRARY", "LIBRARY"))
    return "uwsgi" if any(file.exists() for file in files) else "pyuwsgi"


if __name__ == "__main__":
    print(package(sysconfig.get_config_vars()))
