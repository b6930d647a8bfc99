"""TLS for a client whose certificates or key are texts, and not files."""

from __future__ import annotations

import os
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from attrs import field, frozen

from coord.transport.tls.context import Tls


@frozen(kw_only=True)
class InlineTls(Tls):
    """Some of its files are only names for messages. `texts` has each such name with its content."""

    texts: tuple[tuple[str, str], ...] = field(repr=False)

    def context(self) -> ssl.SSLContext:
        """Return the context for one connection. Raises `ValueError`, which names the text and what is wrong."""
        with ExitStack() as stack:
            paths = {name: stack.enter_context(_as_file(text)) for name, text in self.texts}
            ca, cert, key = (paths.get(name, name) for name in (self.ca_file, self.cert_file, self.key_file))
            try:
                return Tls(ca_file=ca, cert_file=cert, key_file=key, verify=self.verify).context()
            except ValueError as error:
                message = str(error)
                # One path can be the beginning of another.
                for name in sorted(paths, key=paths.__getitem__, reverse=True):
                    message = message.replace(paths[name], name)
                raise ValueError(message) from None


@contextmanager
def _as_file(text: str) -> Iterator[str]:
    """Python loads a key only by a path. On Linux the file is in memory, so the key reaches no disk."""
    if hasattr(os, "memfd_create") and Path("/proc/self/fd").is_dir():
        with os.fdopen(os.memfd_create("pem"), "wb", buffering=0) as memory:
            memory.write(text.encode())
            yield f"/proc/self/fd/{memory.fileno()}"
    else:
        from tempfile import TemporaryDirectory

        # Windows lets nobody else open a `NamedTemporaryFile`. Only this user can enter the directory.
        with TemporaryDirectory() as directory:
            path = Path(directory, "pem")
            path.write_bytes(text.encode())
            yield str(path)
