"""Recognizes archives and compressed files, so that a command can advise unpacking instead of calling them corrupt."""

from __future__ import annotations

import tarfile
from typing import Final

from attrs import frozen

from coord.text.shell import for_shell

START_BYTES: Final = 512
"""How much of a file is read to tell its kind. A tar archive begins with a header of this size."""


@frozen
class Packing:
    """A format of archives or of compressed files, with the command that unpacks it."""

    description: str
    command: str
    is_archive: bool = False
    """True if `command` creates files. Otherwise it writes the contents to standard output."""

    def hint(self, file: str, destination: str) -> str:
        """Return advice on how to unpack `file`. `destination` is a pipe or a redirection for standard output."""
        file = for_shell(file)
        if self.is_archive:
            return f"unpack it first: {self.command} {file}"
        # The first bytes do not show whether a compressed file holds a tar archive, so the advice covers both cases.
        return f"unpack it first: tar -xf {file} if it holds a tar archive, or else {self.command} {file} {destination}"


_TAR: Final = Packing("it is a tar archive", "tar -xf", is_archive=True)
_BY_MAGIC: Final = {
    b"\x1f\x8b": Packing("it is compressed by gzip", "gunzip <"),
    b"\xfd7zXZ\0": Packing("it is compressed by xz", "xzcat"),
    b"BZh": Packing("it is compressed by bzip2", "bzcat"),
    b"\x28\xb5\x2f\xfd": Packing("it is compressed by zstd", "zstdcat"),
    b"PK\x03\x04": Packing("it is a zip archive", "unzip", is_archive=True),
}


def packing_of(start: bytes) -> Packing | None:
    """Return the format of a file whose first `START_BYTES` are `start`, or None if the file is not packed."""
    # Test for tar first, because such an archive begins with a file's name, which can look like other magic bytes. Use
    # the header's checksum for that. The word that marks a tar archive comes so late that a snapshot can have it there.
    try:
        tarfile.TarInfo.frombuf(start, "utf-8", "surrogateescape")
    except tarfile.HeaderError:
        return next((packing for magic, packing in _BY_MAGIC.items() if start.startswith(magic)), None)
    return _TAR
