"""`coord render`: renders a template from keys and service instances to a file, and keeps that file up to date."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Final

from coord.cli.command import Command
from coord.cli.commands.services.render.target import FILE_VARIABLE, MODE, Target
from coord.cli.daemon import connected, report, require, run_until_signal
from coord.cli.flags import Flag, Parsed, duration_value, text_value
from coord.cli.global_flags import Settings
from coord.cli.guarded_command import split_command
from coord.cli.signals import interrupted_waiting
from coord.command_base.errors import bad_arguments, file_errors

_USAGE: Final = "<template> <file> [flags] [-- command [arguments]]"


def _mode_text(text: str) -> str:
    if not re.fullmatch("0?[0-7]{3}", text):
        raise ValueError("expected three octal digits, such as 640 or 644")
    return text


def _render(line: Parsed, settings: Settings) -> None:
    # Require exactly two arguments before `--`. Otherwise, if the user forgot the output file, the script named after
    # `--` would be taken as the output file and overwritten.
    if len(line.words) - (line.after_dashes or 0) != 2:
        raise bad_arguments("render needs two arguments: a template and an output file", f"coord render {_USAGE}")
    words, command = split_command(line, 2)
    check = line.text("check")
    timeout_s = line.seconds("exec-timeout")
    if timeout_s <= 0:
        raise bad_arguments("--exec-timeout must be longer than 0s")
    if (interval_s := line.seconds("min-interval")) < 0:
        raise bad_arguments("--min-interval cannot be negative")
    require("jinja2", "jinja2")
    from coord.cli.commands.services.render.renderer import keep_rendering, render_once
    from coord.cli.commands.services.render.template import Template

    source = Path(words[0])
    path = Path(os.path.realpath(words[1]))
    with file_errors():
        template = Template(source, report)
        if not path.parent.is_dir():
            raise bad_arguments(f"{path.parent} is not a directory: create it first")
        if path.exists() and (not path.is_file() or path.samefile(source)):
            raise bad_arguments(
                f"cannot use {words[1]} as the output file: it must be a regular file, and not the template itself"
            )
    if check and "{}" not in check and FILE_VARIABLE not in check:
        report(
            f"Warning: the --check command has no {{}} placeholder for the new file's path, so it checks the new file "
            f"only if it reads ${FILE_VARIABLE}"
        )
    target = Target(path, check, command, timeout_s, report, int(line.text("mode"), 8))
    connection = connected(settings, waits=not line.on("once"))

    async def work() -> None:
        if line.on("once"):
            await render_once(connection, template, target)
        else:
            await keep_rendering(connection, template, target, interval_s, report)

    if not run_until_signal(work, None if line.on("once") else template.reload) and line.on("once"):
        raise interrupted_waiting()


render = Command(
    "render",
    _render,
    usage=_USAGE,
    text="""
    Render a file from keys and services, keep it up to date, and run a command after each change of the file.

    The template is Jinja2, in a sandbox. All its reads are at one revision:

      key("app/port"), key("app/port", "80")   a value, without or with a default
      keys("app/")                             the values below a prefix, by the rest of their keys
      service("api")                           the instances, each with address, host, port and metadata

    Metadata with a quote or one of ;{}# must be printed through a filter, such as tojson, or the rendering fails.

    The file is replaced atomically. It is left unchanged if the template or the check fails, and during an outage of
    the cluster. If 'coord render' exits before the command has succeeded for a change, the command runs at the next
    start. SIGHUP reloads the template. This needs the library Jinja2.
    """,
    examples="""
    coord render nginx.conf.j2 /etc/nginx/nginx.conf --check 'nginx -t -c {}' -- nginx -s reload
    coord render app.env.j2 app.env --once
    coord render backends.j2 backends.cfg --mode=644         # for a reader with another account
    """,
    flags=(
        Flag("once", "Render one time, and exit."),
        Flag(
            "check",
            "A shell command that validates the new file before it replaces the old one. {} stands for the new "
            "file's path.",
            "",
            text_value,
            "COMMAND",
        ),
        Flag(
            "mode",
            "The mode of a new file, such as 644 for other accounts to read. An existing file keeps its mode.",
            f"{MODE:o}",
            _mode_text,
            "MODE",
        ),
        Flag("exec-timeout", "Kill the check or the command after this time.", 30.0, duration_value, "DURATION"),
        Flag(
            "min-interval",
            "Minimum time between two updates of the file. Changes in between are written together.",
            0.0,
            duration_value,
            "DURATION",
        ),
    ),
)
