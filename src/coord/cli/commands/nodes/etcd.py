"""`coord etcd`: runs a node with etcd's flags. Calling `coord` through a symlink named `etcd` does the same."""

from __future__ import annotations

import os
from pathlib import Path

import click

from coord.cli.command import Command
from coord.cli.commands.nodes.serve import run_node
from coord.cli.flags import Flag, Parsed, text_value
from coord.cli.global_flags import Settings
from coord.cli.stdio import show
from coord.command_base.errors import CommandError
from coord.config import read_file
from coord.config.etcd.sources import parse_flags
from coord.config.etcd.translate import load_etcd
from coord.disk import RealDisk
from coord.errors import ConfigError, DiskError

_HINT = "Run 'coord etcd --help' for usage."


class _GoCommand(Command):
    """A command that passes its arguments on unparsed, because they use Go's flag syntax.

    In that syntax, `-name` is one long flag, whereas coord's parser would read it as four short ones.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.obj = Parsed(tuple(args), {}, {})
        return []


def _etcd(line: Parsed, settings: Settings) -> None:
    try:
        flags = parse_flags(line.words)
        if "h" in flags.settings or "help" in flags.settings:
            click.echo(click.get_current_context().get_help())
            return
        if (version := flags.settings.pop("version", None)) and version.text != "false":
            _show_version()
            return
        config, ignored = load_etcd(flags, os.environ, read_file)
    except ConfigError as error:
        raise CommandError(str(error), hint=_HINT) from None
    _make_parents(Path(config.data_dir).absolute())
    run_node(config, ignored)


def _make_parents(path: Path) -> None:
    """Create the missing parents of the data directory, as etcd does.

    Each new directory entry is synced, or a crash could lose it together with all the data below it.
    """
    disk = RealDisk()
    try:
        for parent in reversed(path.parents):
            if not os.path.lexists(parent):
                disk.make_directory(parent)
                disk.sync_directory(parent.parent)
    except DiskError as error:
        raise CommandError(str(error)) from None


def _show_version() -> None:
    import coord
    from coord.etcd.status import ETCD_RELEASE

    # The first line has etcd's format, because scripts that were written for etcd parse it.
    show(f"etcd Version: {ETCD_RELEASE}\ncoord Version: {coord.__version__}\n".encode())


etcd = _GoCommand(
    "etcd",
    _etcd,
    usage="[etcd's flags]",
    text="""
    Run a node with the flags, the variables or the YAML file of etcd 3.4 to 3.7.

    Running coord through a symlink named etcd does the same. Without flags it starts a single-member cluster on
    localhost:2379, with its data in ./default.etcd. Flags that have no effect in coord are accepted, and one line of
    the log lists them. Those that cannot be ignored safely are refused. A directory that 'etcdutl snapshot restore' has
    just made is converted. For a directory that etcd has run on, an error message gives the commands that migrate its
    data. etcd's files are never modified. A new directory keeps its data below member/, so that removing this folder
    wipes the member.

    Settings that only coord has can be added as flags, or as variables such as COORD_BACKUP_DIR: see
    'coord serve --help'.
    """,
    examples="""
    coord etcd --name=n1 --data-dir=/var/lib/etcd
    coord etcd --config-file=/etc/etcd/etcd.yaml
    """,
    flags=(
        Flag("config-file", "etcd's YAML file. Other flags and variables of etcd are then ignored.", "", str, "FILE"),
        Flag("name", "Name of this member.", "default", text_value, "TEXT"),
        Flag("data-dir", "Directory of the log and the store.", "NAME.etcd", text_value, "DIR"),
        Flag("version", "Print the etcd version that coord reports to clients, and coord's own version."),
    ),
    has_global_flags=False,
    has_log=True,
)
