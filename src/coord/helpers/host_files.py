"""The files of a host that follow its cluster. They lie beside `--members-file`.

A node cannot write its settings' directory, and its data directory may be wiped or restored.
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
    """The names begin like that of the members file, because several nodes may share its directory."""

    members_file: Path

    @property
    def key(self) -> Path:
        """The host's private key. The node's certificate and root's are for it. Its mode is 0600."""
        return self._beside("host.key")

    @property
    def root(self) -> Path:
        """The certificate of root."""
        return self._beside("root.crt")

    @property
    def member_keys(self) -> Path:
        """The hashes of the members' public keys, for the time when the data directory is empty or behind."""
        return self._beside("keys")

    @property
    def ca(self) -> Path:
        """The CAs that clients need. It exists only after a rotation."""
        return self._beside("ca.crt")

    @property
    def ca_key(self) -> Path:
        """The key of the current CA, and all else of a `CaState`. It exists only after a rotation."""
        return self._beside("ca.key")

    @property
    def seeds(self) -> Path:
        """The peer URLs of `coord renumber --member`, one in each line."""
        return self._beside("seeds")

    def read_seeds(self) -> tuple[str, ...]:
        """Return the URLs in `seeds`. They are only hints, so a node starts without them."""
        try:
            return tuple(self.seeds.read_text(encoding="utf-8", errors="replace").split()[:SEEDS_MAX])
        except OSError:
            return ()

    def existing(self) -> list[Path]:
        """Return all of these files that are there."""
        beside = self.members_file.parent.glob("*")
        return sorted(one for one in beside if one.name.startswith(self._beside("").name) and one.suffix in _SUFFIXES)

    def current_ca(self, ca: Path, ca_key: Path) -> tuple[Path, Path]:
        """Return the files of the host's CA. The given ones count only until the first rotation."""
        # `ca` is written second. A crash in between leaves the given one, which members still fit.
        return self.ca if os.path.exists(self.ca) else ca, self.ca_key if os.path.exists(self.ca_key) else ca_key  # noqa: PTH110  # never raises

    def _beside(self, name: str) -> Path:
        return self.members_file.with_name(f"{self.members_file.stem}.{name}")
