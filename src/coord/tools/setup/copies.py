"""Tells a member's host from a copy of it, for all commands that act as "this host" (S1).

A copy has the member's keys, so the cluster would obey it. The member is the node that answers at its address.
"""

from __future__ import annotations

import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

from coord.config import ServeConfig, Url, load, read_file
from coord.errors import ConfigError
from coord.tools.errors import CommandError
from coord.tools.setup import process
from coord.tools.setup.layout import Layout
from coord.transport.tls.context import Tls
from coord.transport.tls.der import blocks, key_of

_DIAL_S: Final = 2.0


def runs_elsewhere(config: ServeConfig) -> bool:
    """Return whether a node has this host's key and address, but not its data directory.

    True is certain only while no node runs here: one that has just renewed its certificate may still show the last.
    """
    data = Path(config.data_dir)
    own = data / "certificates/node.crt"
    # Root's certificate is still there if somebody has emptied the data directory.
    files = [own, config.host_files.root] if config.host_files else [own]
    keys = {key_of(_certificate_in(file)) for file in files} - {b""}
    if not keys:
        return False
    shown = _certificate_at(config.advertise_client_urls[0])
    # A node signs a new certificate at each start. So a copy's node has the original's key, but not its certificate.
    return key_of(shown) in keys and not (process.is_in_use(data) and shown == _certificate_in(own))


def refuse_copy(config: ServeConfig) -> None:
    """Raise `CommandError` if this host's member runs elsewhere."""
    if runs_elsewhere(config):
        text = f"{config.name} still runs at {config.advertise_client_urls[0].host}, and this host is a copy of it"
        hint = "'coord leave' cleans only this copy; to move the member here, first stop that node for good"
        raise CommandError(text, hint=hint)


def refuse_copied_directory(layout: Layout, config: ServeConfig) -> None:
    """Raise `CommandError` if the settings in a copy of a `--dir` still lead to the files of the original."""
    other = Layout.within(Path(config.ca_key_file).parent)
    with suppress(OSError, ConfigError):
        if other.home.samefile(layout.home) or not other.progress.exists():
            return
        if load({"config-file": str(other.settings)}, {}, read_file).data_dir == config.data_dir:
            text = f"{layout.home} is a copy of {other.home}, and its settings name the files there"
            hint = f"give --dir {other.home} for the original, or correct the paths in {layout.settings}"
            raise CommandError(text, hint=hint)


def _certificate_in(file: Path) -> bytes:
    try:
        return next(blocks(file.read_bytes(), b"CERTIFICATE"), b"")
    except FileNotFoundError:
        return b""


def _certificate_at(url: Url) -> bytes:
    """The handshake proves that the server has the key. The CA is not checked, because it may be newer than a copy."""
    try:
        with (
            socket.create_connection((url.host, url.port), _DIAL_S) as plain,
            Tls(verify=False).context().wrap_socket(plain, server_hostname=url.host) as sock,
        ):
            return sock.getpeercert(binary_form=True) or b""
    except OSError:
        return b""
