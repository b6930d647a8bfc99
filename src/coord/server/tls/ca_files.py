"""Stores the cluster's CA on this host during and after `coord ca rotate`.

The files are kept beside the members file, because the node may not write to its configuration directory.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import trio
from attrs import define, field

from coord.config import ServeConfig
from coord.errors import ConfigError
from coord.files.atomic_file import write_atomically
from coord.files.host_files import HostFiles
from coord.protocol.access.ca_state import CaState, parse_ca_state
from coord.server.off_loop import Latest
from coord.server.tls.self_signed import SelfSignedCertificate
from coord.text.shell import for_shell
from coord.transport.tls.context import read_pem


def read_ca_state(config: ServeConfig) -> CaState:
    """Read the CA's rotation state on a node that has `ca_key_file`. Raises `OSError` and `ValueError`."""
    ca, key = config.ca_files
    return parse_ca_state(_text(key), _text(ca))


@define(eq=False)
class HostCaFiles:
    """Implements `CaFiles`, the storage for a CA rotation, with files on this host."""

    host: HostFiles
    certificate: SelfSignedCertificate
    reload: Callable[[], None]
    """A callback that makes the node load its current certificate files for new connections."""
    _hint: Latest[str] = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._hint = Latest(self._read_hint, "")

    @property
    def hint(self) -> str:
        """The `cp` commands that would bring the configured CA files up to date, or "" if they already are."""
        return self._hint.get()

    def _read_hint(self) -> str:
        pairs = list(zip((self.host.ca, self.host.ca_key), self._given, strict=True))
        with suppress(OSError):
            if any(_text(current) != _text(given) for current, given in pairs):
                return "; ".join(for_shell("cp", current, given) for current, given in pairs)
        return ""

    async def read(self) -> CaState:
        """Read the cluster's CA and the state of its rotation from this host's files, on a worker thread."""
        return await _in_thread(lambda: read_ca_state(self.certificate.config))

    async def save(self, state: CaState) -> None:
        """Save the CA's state, and then reissue the node's own certificate according to it."""
        await _in_thread(lambda: self._save(state))

    async def new_successor(self, state: CaState) -> tuple[str, str, str]:
        """Create the next CA, and return its certificate, key and cross-certificate for `CaState.begun`."""
        return await _in_thread(lambda: self.certificate.make_successor(state))

    @property
    def _given(self) -> tuple[Path, Path]:
        config = self.certificate.config
        return Path(config.peer_trusted_ca_file).absolute(), Path(config.ca_key_file).absolute()

    def _save(self, state: CaState) -> None:
        _write(self.host.ca, self.host.ca_key, state)
        self.certificate.sign()
        # Reload synchronously, because clients on this host may now trust only the new CA. A handshake waits only
        # briefly for changed files, so on a busy host the next command could otherwise still get the old certificate.
        self.reload()
        # The rotated CA has been saved in the node's own files. Also overwrite the CA files that the configuration
        # names, if they are in that same directory, as after `coord init --dir`.
        if {path.parent for path in self._given} == {self.host.ca.parent}:
            # If the configured CA files cannot be overwritten, the `hint` property gives the operator the `cp` commands
            # to update them by hand.
            with suppress(OSError):
                _write(*self._given, state)


def _write(ca: Path, ca_key: Path, state: CaState) -> None:
    for path, text, mode in ((ca_key, state.text(), 0o600), (ca, state.for_clients, 0o644)):
        if not path.exists() or _text(path) != text:
            write_atomically(path, text, mode)


def _text(path: Path) -> str:
    return read_pem(path).decode("ascii", "ignore")


async def _in_thread[Result](work: Callable[[], Result]) -> Result:
    try:
        return await trio.to_thread.run_sync(work, abandon_on_cancel=True)
    except (OSError, ValueError, RuntimeError) as error:
        raise ConfigError(f"the node cannot read or write its CA files: {error}") from None
