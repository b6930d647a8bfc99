"""The file with the last valid settings, from which a program starts during an outage."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from pathlib import Path

from attrs import frozen

from coord.client.log import LOG
from coord.files.atomic_file import write_atomically
from coord.types import KeyValue, LeaseId, Revision


@frozen
class CacheFile:
    """A local JSON file with the values of the settings below `prefix`. Any number of processes may share it."""

    path: Path
    prefix: bytes

    def exists(self) -> bool:
        """Return whether the file exists and is readable. Unlike `Path.exists`, this never raises."""
        return os.access(self.path, os.R_OK)

    def read(self) -> dict[bytes, KeyValue]:
        """Return the saved settings as key-value pairs, by full key. Raises `OSError` or `ValueError`."""
        match json.loads(self.path.read_bytes()):
            case {"prefix": str(prefix), "values": dict(values)} if _bytes(prefix) == self.prefix:
                pairs = ((self.prefix + _bytes(name), _bytes(value)) for name, value in values.items())
                return {key: KeyValue(key, Revision(0), Revision(0), 0, LeaseId(0), value) for key, value in pairs}
        raise ValueError(f"the file does not contain the settings under the prefix {_text(self.prefix)}")

    def write(self, pairs: Mapping[str, KeyValue]) -> None:
        """Replace the file if it differs. A failure is logged, because the settings work without the file."""
        values = {name: _text(pair.value) for name, pair in sorted(pairs.items())}
        text = json.dumps({"prefix": _text(self.prefix), "values": values}, indent=2) + "\n"
        try:
            if not self.exists() or self.path.read_bytes() != text.encode():
                self.path.parent.mkdir(parents=True, exist_ok=True)
                # Only the owner may read the file, because settings may contain secrets.
                write_atomically(self.path, text, 0o600, writer=os.urandom(8).hex())
        except OSError as error:
            LOG.warning(
                "cannot save the settings under %s to the cache file %s: %s", _text(self.prefix), self.path, error
            )


def _text(data: bytes) -> str:
    return data.decode(errors="surrogateescape")


def _bytes(text: object) -> bytes:
    if not isinstance(text, str):
        raise ValueError("the file contains a value that is not a string")
    return text.encode(errors="surrogateescape")
