"""The paths of a host's keys, certificates and other files that must be updated as its cluster changes.

They are stored next to `--members-file`, because a node cannot write to its configuration directory, and its data
directory may be wiped or restored.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from attrs import frozen

SEEDS_MAX: Final = 16
_SUFFIXES: Final = (".crt", ".key", ".keys", ".seeds")


@frozen
class HostFiles:
    """The paths of the files that a node keeps next to its members file.

    Their names start with the stem of the members file, because several nodes may share the directory.
    """

    members_file: Path

    @property
    def key(self) -> Path:
        """The file with the host's private key (mode 0600).

        The node's certificate and user root's both use this key.
        """
        return self._beside("host.key")

    @property
    def root(self) -> Path:
        """The file with the client certificate of the user `root`."""
        return self._beside("root.crt")

    @property
    def member_keys(self) -> Path:
        """The file with the hashes of the members' public keys.

        The node uses it to decide which peers to trust while its own data directory is empty or out of date.
        """
        return self._beside("keys")

    @property
    def ca(self) -> Path:
        """The file with the CA certificates that clients must trust. It exists only after a CA rotation."""
        return self._beside("ca.crt")

    @property
    def ca_key(self) -> Path:
        """The file with the current CA's private key and the rest of the `CaState`.

        It exists only after a CA rotation.
        """
        return self._beside("ca.key")

    @property
    def seeds(self) -> Path:
        """The file with the peer URLs that were given to `coord renumber --member`, one per line."""
        return self._beside("seeds")

    def read_seeds(self) -> tuple[str, ...]:
        """Return the URLs in the `seeds` file. They are only hints, so an unreadable file counts as empty."""
        try:
            return tuple(self.seeds.read_text(encoding="utf-8", errors="replace").split()[:SEEDS_MAX])
        except OSError:
            return ()

    def existing(self) -> list[Path]:
        """Return the paths of the host's certificate, key and seed files that exist on disk."""
        beside = self.members_file.parent.glob("*")
        return sorted(one for one in beside if one.name.startswith(self._beside("").name) and one.suffix in _SUFFIXES)

    def current_ca(self, ca: Path, ca_key: Path) -> tuple[Path, Path]:
        """Return the paths of the current CA's certificate and key.

        These are the files written by a CA rotation if they exist, and otherwise the configured `ca` and `ca_key`.
        """
        # Each file is checked separately, because a rotation writes the key file first. After a crash in between, the
        # configured CA certificate is still used, and the members' certificates are still valid under it.
        return self.ca if os.path.exists(self.ca) else ca, self.ca_key if os.path.exists(self.ca_key) else ca_key  # noqa: PTH110  # never raises

    def _beside(self, name: str) -> Path:
        return self.members_file.with_name(f"{self.members_file.stem}.{name}")
