"""Whether a node's configuration file fits this release: `coord upgrade check --config-file`."""

from __future__ import annotations

from coord import __version__
from coord.cli.commands.upgrade.plan import Finding
from coord.config import load, read_file
from coord.errors import ConfigError


def unfit_options(path: str) -> list[Finding]:
    """Return what this release would not take of a file, such as an option that is gone."""
    try:
        load({"config-file": path}, {}, read_file)
    except ConfigError as error:
        remedy = f"correct it before coord {__version__} is installed there"
        return [Finding(path, problem, remedy) for problem in str(error).splitlines()]
    return []
