"""`coord leave`: retire this host, or undo an `init`."""

from __future__ import annotations

import shutil
from pathlib import Path

from coord.cli.command import Command
from coord.cli.commands.hosts import setup
from coord.cli.flags import Flag, Parsed, refuse_extra_arguments
from coord.cli.global_flags import Settings, cluster_errors
from coord.cli.stdio import show_message
from coord.command_base.errors import CommandError, file_errors
from coord.config import read_file
from coord.hosts.setup import checks
from coord.hosts.setup.progress import LEAVE, read_progress
from coord.store.data_directory import LEFT_NAME, LOST_AND_FOUND


def _leave(line: Parsed, settings: Settings) -> None:
    refuse_extra_arguments(line)
    # This import is lazy, because it loads `cryptography`.
    from coord.hosts.setup.leaving import Leaving, remove_files, report_backup_credentials, report_kept

    layout = setup.layout_of(line)
    if "dir" not in line.given:
        setup.SYSTEMD.check(())
    with file_errors(), cluster_errors():
        progress = read_progress(layout.progress)
        if progress is None and layout.settings.exists():
            hint = "run 'coord member remove NAME' on another member, and disable this node's service yourself"
            raise CommandError(
                f"cannot use 'coord leave' here, because {layout.settings} was not written by 'coord init' or 'coord "
                "join'",
                hint=hint,
            )
        # Treat the node's config file as ours to remove only if the CA file exists too, because `coord init` and `coord
        # join` write the CA first. The exception is an interrupted `coord leave`, which may already have deleted the
        # CA.
        if progress is not None and layout.settings.exists() and (progress.command == LEAVE or layout.ca.exists()):
            host = setup.host_of(line, Leaving, read_file(str(layout.settings)))
            if host.systemd and not line.on("force"):
                host.systemd.check(checks.places_of(host.config))
            host.leave(progress, deletes_data=line.on("delete-data"), force=line.on("force"))
            return
        if progress is None and "dir" in line.given and not _has_left(layout.data):
            raise CommandError(
                f"no node is set up in {layout.home}",
                hint="pass the same --dir as you did to 'coord init' or 'coord join'",
            )
        if progress is not None:
            remove_files(layout, layout.members)
        if line.on("delete-data") and (layout.data / LEFT_NAME).exists():
            shutil.rmtree(layout.data / LEFT_NAME)
        show_message(f"No node is set up in {layout.home}{' any more' if progress else ''}.")
        report_kept(layout.data, [layout.backups], show_message)
        if "dir" not in line.given:
            report_backup_credentials(layout, show_message)


def _has_left(data: Path) -> bool:
    """Return True if the data directory looks as it does after `coord leave`, so that a rerun is not an error."""
    return (data / LEFT_NAME).is_dir() or (data.is_dir() and all(one.name == LOST_AND_FOUND for one in data.iterdir()))


leave = Command(
    "leave",
    _leave,
    usage="[flags]",
    text="""
    Take this host out of its cluster, or undo 'coord init'.

    If this is the last member, the cluster ceases to exist.

    The cluster removes the member, unless it would then lose its quorum. Then the node stops, and its unit, keys and
    settings are deleted. The data moves into left/ in the data directory, so the host can create or join a cluster
    again. Backups are always kept. After a failure or Ctrl-C, run the same command again to resume. On a clone of a
    running member's machine, the command cleans up only the clone, and does not remove the member.

    The backup timer is disabled, and its credentials, backup.env and backup.toml, are deleted.

    The last member, and a host that leaves only because of --force, may have the only copy of a secret. So they keep
    the timer's credentials, and keep the CA with its key in left/. The command names what it keeps.
    """,
    examples="""
    coord leave
    coord leave --dir n3 --delete-data
    """,
    flags=(
        *setup.HOST_FLAGS,
        Flag(
            "delete-data",
            "Delete the data instead of keeping it in left/. This includes data kept by earlier runs, and the CA.",
        ),
        Flag(
            "force",
            "Leave even if the cluster does not answer or would lose its quorum. In that case, the member is not "
            "removed from the cluster.",
        ),
    ),
    has_global_flags=False,
)
