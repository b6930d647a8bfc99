"""Detects that this host is a clone of a member's host, for all commands that act on "this host's member" (S1).

A clone has the member's keys, so the cluster would accept its requests. The real member is taken to be the node that
answers at the member's address.
"""

from __future__ import annotations

import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

from coord.command_base.errors import CommandError
from coord.config import ServeConfig, Url, load, read_file
from coord.errors import ConfigError
from coord.hosts.setup import process
from coord.hosts.setup.layout import Layout
from coord.text.shell import for_shell
from coord.transport.tls.context import Tls
from coord.transport.tls.der import blocks, key_of

_DIAL_S: Final = 2.0


def runs_elsewhere(config: ServeConfig) -> bool:
    """Return whether this host's member is running on another host, which means that this host is a clone.

    That is the case if the node at the member's address has this host's key, but does not use this data directory. True
    is only certain while no node runs here, because a local node that has just renewed its certificate may still
    present the old one.
    """
    data = Path(config.data_dir)
    own = data / "certificates/node.crt"
    # Collect this host's public key from the node's certificate, and also from the root user's certificate, which has
    # the same key and survives even if the data directory was emptied.
    files = [own, config.host_files.root] if config.host_files else [own]
    keys = {key_of(_certificate_in(file)) for file in files} - {b""}
    if not keys:
        return False
    shown = _certificate_at(config.advertise_client_urls[0])
    # A node signs a new certificate each time it starts. So a node running on a clone has the same key as the original,
    # but a different certificate.
    return key_of(shown) in keys and not (process.is_in_use(data) and shown == _certificate_in(own))


def refuse_copy(config: ServeConfig) -> None:
    """Raise `CommandError` if this host is a clone, and the real member is running on another host."""
    if runs_elsewhere(config):
        text = (
            f"this host is a clone of the member {config.name}, which is still running at "
            f"{config.advertise_client_urls[0].host}"
        )
        hint = (
            "'coord leave' cleans up only this clone; to move the member here, first stop the original node permanently"
        )
        raise CommandError(text, hint=hint)


def refuse_copied_directory(layout: Layout, config: ServeConfig) -> None:
    """Raise `CommandError` if `--dir` is a copied directory whose settings still point to the original's files."""
    other = Layout.within(Path(config.ca_key_file).parent)
    with suppress(OSError, ConfigError):
        if other.home.samefile(layout.home) or not other.progress.exists():
            return
        if load({"config-file": str(other.settings)}, {}, read_file).data_dir == config.data_dir:
            text = f"{layout.home} is a copy of {other.home}, and its settings still point to the original's files"
            hint = f"pass --dir {for_shell(other.home)} to use the original, or correct the paths in {layout.settings}"
            raise CommandError(text, hint=hint)


def _certificate_in(file: Path) -> bytes:
    try:
        return next(blocks(file.read_bytes(), b"CERTIFICATE"), b"")
    except FileNotFoundError:
        return b""


def _certificate_at(url: Url) -> bytes:
    """Return the certificate that the server at `url` presents, or b"" if the connection fails.

    The handshake proves that the server has the certificate's key. The CA is not verified, because it may have been
    rotated since this host was cloned.
    """
    try:
        with (
            socket.create_connection((url.host, url.port), _DIAL_S) as plain,
            Tls(verify=False).context().wrap_socket(plain, server_hostname=url.host) as sock,
        ):
            return sock.getpeercert(binary_form=True) or b""
    except OSError:
        return b""
