"""Checks and restores the backup from which `coord init --from` creates a new cluster."""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import file_digest, sha256
from pathlib import Path
from typing import Final

from attrs import evolve

from coord.cli.commands.backups.snapshot.bucket import Stored, list_hint
from coord.cli.commands.backups.snapshot.files import PIPE, inspect, locate, open_snapshot
from coord.cli.commands.backups.snapshot.restore import bump_of, check_archive, founders_of, restore_file
from coord.cli.flags import Parsed
from coord.cli.stdio import show_message
from coord.command_base.errors import bad_arguments
from coord.config import ServeConfig
from coord.hosts.setup.saved import Backup
from coord.mvcc.auth.store import ROOT
from coord.store.offline.policy import INIT_FROM, WAIT_FOR_HOLDERS
from coord.store.snapshot.contents import Contents
from coord.text.printable import printable

_NAMES_MAX: Final = 20


def backup_of(line: Parsed) -> Backup:
    """Return the backup that `--from` names."""
    file = locate(line.text("from"))
    policy = evolve(INIT_FROM, bump=bump_of(line))
    if not file:
        raise bad_arguments("--from needs the file of a backup", "specify a file or URL, or - for standard input")
    if isinstance(file, str) and file != PIPE and Path(file).is_dir():
        raise bad_arguments(f"{file} is a directory, but --from needs a single backup file", list_hint(file))
    check_archive(line)

    def check() -> None:
        show_message(f"Checking {file}")
        with open_snapshot(file, is_checked=not line.on("skip-hash-check")) as opened:
            inspect(*opened)

    def restore(config: ServeConfig) -> None:
        show_message("Restoring the backup")
        founders = founders_of(config, policy)
        contents, words = restore_file(line, file, config, founders)
        for text in (*words, *_who_gets_in(contents), WAIT_FOR_HOLDERS):
            show_message(text)

    if isinstance(file, Stored):
        return Backup(sha256(f"{file} {file.version.e_tag}".encode()).hexdigest(), check, restore)
    if file == PIPE or Path(file).is_fifo():
        # A pipe can be read only once, so the step that verifies the backup before the restore does nothing.
        return Backup(PIPE, lambda: None, restore, is_pipe=True)
    with Path(file).open("rb") as opened:
        return Backup(file_digest(opened, "sha256").hexdigest(), check, restore)


def _who_gets_in(contents: Contents) -> Iterator[str]:
    users = contents.auth.users
    if not contents.auth.is_enabled:
        yield (
            "Authentication was disabled in the backup, but this cluster requires it. Give each program a "
            "profile: 'coord user add NAME --prefix PREFIX --save-profile FILE'."
        )
    if ROOT in users and users[ROOT].password:
        yield "The user root keeps its password from the backup."
    if names := sorted(name for name, user in users.items() if name != ROOT and not user.password and not user.keys):
        listed = ", ".join(names[:_NAMES_MAX]) + (" and more" if len(names) > _NAMES_MAX else "")
        yield printable(
            "These users have no password, and cannot log in until you register their certificates with 'coord cert "
            f"register FILE': {listed}."
        )
