"""Runs the command of the shipped `coord-backup.service` without systemd."""

import os
import re
import shlex
import sys
from pathlib import Path

UNIT = Path(__file__).parents[1] / "configs/coord-backup.service"


def command_of_unit(credentials, program=f"{sys.executable} -m coord", **backup_env):
    """Return the unit's command with the variables that systemd would set."""
    unit = UNIT.read_text().replace("\\\n", " ")
    (line,) = re.findall(r"(?m)^ExecStart=(.*)", unit)
    command = shlex.split(line.replace("$$", "$").replace("/usr/local/bin/coord", program))
    defaults = dict(re.findall(r"(?m)^Environment=(\w+)=(.*)", unit))
    variables = defaults | backup_env | {"CREDENTIALS_DIRECTORY": os.fspath(credentials)}
    settings = [f"{name}={value}" for name, value in variables.items()]
    return ["env", *settings, *command]
