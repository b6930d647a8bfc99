"""`coord serve`: one node in the foreground. The options are those of `coord.config`."""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from pathlib import Path

from coord.cli.command import Command
from coord.cli.flags import Flag, Parsed, bool_text, text_value
from coord.cli.global_flags import Settings
from coord.config import OPTIONS, ServeConfig, load, read_file
from coord.config.etcd.data_directory import how_to_move
from coord.errors import ConfigError
from coord.printable import join_lines
from coord.tools.errors import CommandError, bad_arguments


def _serve(line: Parsed, settings: Settings) -> None:
    if line.words:
        raise bad_arguments(f"coord serve takes no arguments, but got {' '.join(line.words)}")
    flags = {option.name: line.given[option.name] for option in OPTIONS if option.name in line.given}
    try:
        config = load(flags, os.environ, read_file)
    except ConfigError as error:
        raise CommandError(str(error), hint="Run 'coord serve --help' for all options.") from None
    run_node(config, line.ignored)


def run_node(config: ServeConfig, ignored: Sequence[str]) -> None:
    """Run a node until it stops. `ignored` says what on the command line has no effect. Raises `CommandError`."""
    if lines := how_to_move(config):
        raise CommandError(join_lines(lines))
    from coord.server.main import run

    status = run(config, make_certificate, ignored)
    if status:
        # The log has the reason.
        raise CommandError("", status=status)


def make_certificate(directory: Path, hosts: Iterable[str], days: int) -> None:
    """Make the node's own certificate. Raises `ConfigError`, for example if `cryptography` is not installed."""
    try:
        from coord.tools.certs.files import make_self_signed

        make_self_signed(directory, hosts, days)
    except CommandError as failure:
        why = f"{failure.text}; {failure.hint}" if failure.hint else failure.text
        raise ConfigError(f"the node cannot make its certificate: {why}") from None


serve = Command(
    "serve",
    _serve,
    usage="[flags]",
    text="""
    Run a node in the foreground.

    Without flags it is a cluster of its own on 127.0.0.1:7379, with its data in ./coord.data. SIGTERM or Ctrl-C shuts
    it down gracefully. Each flag can also be a variable, such as COORD_DATA_DIR for --data-dir, or a line in the TOML
    file of --config-file. A flag overrides a variable, and a variable overrides the file.
    """,
    examples="""
    coord serve
    coord serve --data-dir=/var/lib/coord --auto-compaction-retention=1h
    coord serve --config-file=/etc/coord/coord.toml
    """,
    flags=[
        Flag(
            option.name,
            option.help,
            option.default,
            text_value if option.metavar else bool_text,
            option.metavar,
        )
        for option in OPTIONS
    ],
    has_global_flags=False,
    has_log=True,
)
