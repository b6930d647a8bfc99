"""The inputs with which `coord init` rebuilds a lost cluster: a backup, and the saved CA."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from attrs import frozen

from coord.command_base.errors import CommandError
from coord.config import ServeConfig, read_file
from coord.files.host_files import HostFiles
from coord.hosts.certs.files import read_ca_files
from coord.hosts.setup.layout import Layout
from coord.protocol.access.ca_state import Phase, parse_ca_state
from coord.transport.tls.context import certificates_in


@frozen
class Backup:
    """A backup to restore.

    `sha256` lets a rerun of the command recognize that it has already restored this backup. It is the hash of a local
    file's content, or of a stored object's name and ETag. For a pipe, it is a fixed placeholder.
    """

    sha256: str
    check: Callable[[], object]
    restore: Callable[[ServeConfig], None]
    """A callback that restores the backup into the data directory, as a single-member cluster that accepts only
    registered keys."""
    is_pipe: bool = False


def read_saved_ca(directory: Path) -> tuple[str, str]:
    """Return the certificate and the key of the newest CA in a copy of a host's files. Raises `CommandError`."""
    layout = Layout.within(directory)
    pair = HostFiles(layout.members).current_ca(layout.ca, layout.ca_key)
    if missing := [one for one in pair if not one.is_file()]:
        hint = (
            "--ca must be a directory with the CA's certificate and key: the two files that 'coord init' or 'coord ca "
            "rotate' told you to save"
        )
        raise CommandError(f"{missing[0]} is missing", hint=hint)
    own = read_ca_files(*pair, datetime.now(UTC)).certificate_pem().decode()
    certificates = certificates_in(read_file(str(pair[0])))
    key = read_file(str(pair[1]))
    with suppress(ValueError):
        if parse_ca_state(key).phase is not Phase.DONE:
            # The files were saved in the middle of a CA rotation, so keep the certificates of both the old and the new
            # CA. coord wrote that file itself, so it has no foreign issuers.
            return certificates, key
    # Return only the CA's own certificate, without its chain. Its issuers also sign for others, so they must not be
    # trusted to identify members or users.
    return own, key
