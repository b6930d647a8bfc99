"""`coord render`: renders a template from keys and service instances to a file, and keeps that file up to date."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from coord.cli.command import Command
from coord.cli.daemon import connected, report, require, run_until_signal
from coord.cli.flags import Flag, Parsed, duration_value, text_value
from coord.cli.global_flags import Settings
from coord.cli.guarded_command import split_command
from coord.cli.signals import interrupted_waiting
from coord.tools.errors import bad_arguments, file_errors
from coord.tools.services.target import FILE_VARIABLE, Target

_USAGE: Final = "<template> <file> [flags] [-- command [arguments]]"


def _render(line: Parsed, settings: Settings) -> None:
    # Require exactly two arguments before `--`. Otherwise, if the user forgot the output file, the script named after
    # `--` would be taken as the output file and overwritten.
    if len(line.words) - (line.after_dashes or 0) != 2:
        raise bad_arguments("render takes a template and a file", f"coord render {_USAGE}")
    words, command = split_command(line, 2)
    check = line.text("check")
    timeout_s = line.seconds("exec-timeout")
    if timeout_s <= 0:
        raise bad_arguments("--exec-timeout takes more than 0s")
    if (interval_s := line.seconds("min-interval")) < 0:
        raise bad_arguments("--min-interval takes 0s or more")
    require("jinja2", "jinja2")
    from coord.tools.services.renderer import keep_rendering, render_once
    from coord.tools.services.template import Template

    source = Path(words[0])
    path = Path(os.path.realpath(words[1]))
    with file_errors():
        template = Template(source, report)
        if not path.parent.is_dir():
            raise bad_arguments(f"{path.parent} is no directory: create it first")
        if path.exists() and (not path.is_file() or path.samefile(source)):
            raise bad_arguments(f"{words[1]} cannot be replaced: name a regular file other than the template")
    if check and "{}" not in check and FILE_VARIABLE not in check:
        report(f"Warning: --check has no {{}}, so it sees the new file only if it reads ${FILE_VARIABLE}")
    target = Target(path, check, command, timeout_s, report)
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
    Write a file from keys and services, keep it current, and run a command after each change of the file.

    The template is Jinja2, in a sandbox. All its reads are at one revision:

      key("app/port"), key("app/port", "80")   a value, without or with a default
      keys("app/")                             the values below a prefix, by the rest of their keys
      service("api")                           the instances, each with address, host, port and metadata

    The file is replaced atomically. It stays as it is if the template or the check fails, and during an outage of the
    cluster. A command that is still due runs at the next start. SIGHUP reads the template again.
    This needs the library Jinja2.
    """,
    examples="""
    coord render nginx.conf.j2 /etc/nginx/nginx.conf --check 'nginx -t -c {}' -- nginx -s reload
    coord render app.env.j2 app.env --once
    """,
    flags=(
        Flag("once", "Render one time, and exit."),
        Flag("check", "A shell command that must accept the new file. {} is its path.", "", text_value, "COMMAND"),
        Flag("exec-timeout", "Kill the check or the command after this time.", 30.0, duration_value, "DURATION"),
        Flag("min-interval", "The least time between two reloads.", 0.0, duration_value, "DURATION"),
    ),
)
