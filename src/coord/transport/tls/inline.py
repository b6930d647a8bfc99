"""TLS settings for a client whose certificates or key are given as PEM strings instead of files."""

from __future__ import annotations

import os
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
lazy from tempfile import TemporaryDirectory

from attrs import field, frozen

from coord.system.linux_calls import memory_file
from coord.transport.tls.context import Tls


@frozen(kw_only=True)
class InlineTls(Tls):
    """`Tls` settings in which some of the file names are only labels for error messages.

    `texts` pairs each such label with the PEM text to use in place of a file.
    """

    texts: tuple[tuple[str, str], ...] = field(repr=False)

    def context(self) -> ssl.SSLContext:
        """Return the context for one connection. Raises `ValueError`, which names the bad PEM text and its flaw."""
        with ExitStack() as stack:
            paths = {name: stack.enter_context(_as_file(text)) for name, text in self.texts}
            ca, cert, key = (paths.get(name, name) for name in (self.ca_file, self.cert_file, self.key_file))
            try:
                return Tls(ca_file=ca, cert_file=cert, key_file=key, verify=self.verify).context()
            except ValueError as error:
                message = str(error)
                # Replace the temporary paths in the message with their labels. Use reverse order, because one path can
                # be a prefix of another (`fd/1` and `fd/10`).
                for name in sorted(paths, key=paths.__getitem__, reverse=True):
                    message = message.replace(paths[name], name)
                raise ValueError(message) from None


@contextmanager
def _as_file(text: str) -> Iterator[str]:
    """Yield the path of a temporary file with `text`, because Python's `ssl` can load a key only from a path.

    On Linux the file is in memory, so the key never reaches a disk.
    """
    if Path("/proc/self/fd").is_dir() and (descriptor := memory_file("pem")) is not None:
        with os.fdopen(descriptor, "wb", buffering=0) as memory:
            memory.write(text.encode())
            yield f"/proc/self/fd/{memory.fileno()}"
    else:
        # Use a temporary directory, because on Windows an open `NamedTemporaryFile` cannot be opened a second time.
        # Only the current user can access the directory.
        with TemporaryDirectory() as directory:
            path = Path(directory, "pem")
            path.write_bytes(text.encode())
            yield str(path)
