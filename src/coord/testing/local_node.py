"""A real node on this machine for tests that need one: with asyncio, with threads, or in another language.

It is a process of its own, with free ports and a temporary directory. It ends when its standard input does, and so
never outlives the tests.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from coord.client.sync.client import connect_sync
from coord.errors import NotFound
from coord.helpers.windows import refuse_windows

_URL: Final = "http://127.0.0.1:0"
_POLL_S: Final = 0.01
START_WITHIN_S: Final = 120.0
"""A node takes about a second. A busy machine may take much longer."""


@contextmanager
def local_node() -> Iterator[str]:
    """Run a node, and yield its endpoint."""
    refuse_windows()
    with TemporaryDirectory(prefix="coord-") as name:
        log = Path(name, "log")
        command = [sys.executable, "-m", __name__, str(Path(name, "data"))]
        # Ctrl-C is for the tests alone: in its own process group, the node does not get it.
        with (
            log.open("wb") as output,
            subprocess.Popen(command, stdin=subprocess.PIPE, stderr=output, process_group=0) as process,
        ):
            try:
                yield _endpoint(process, log)
            finally:
                process.terminate()


def _endpoint(process: subprocess.Popen[bytes], log: Path) -> str:
    """Wait until the node serves, and return the address that it has logged."""
    deadline = time.monotonic() + START_WITHIN_S
    while process.poll() is None and time.monotonic() < deadline:
        for line in log.read_bytes().splitlines():
            if b'"node.service.ready"' in line:
                (url,) = json.loads(line)["client_urls"]
                return str(url).removeprefix("http://")
        time.sleep(_POLL_S)
    raise RuntimeError(f"the node for the tests did not start:\n{log.read_text(errors='replace')}")


def empty(endpoint: str) -> None:
    """Delete all keys and leases, so that a test finds nothing of the one before."""
    with connect_sync(endpoint, profile="", namespace="") as client:
        for lease in client.leases():
            with suppress(NotFound):
                client.lease_revoke(lease)
        client.delete("", prefix=True)


def _main(data_dir: str) -> None:
    from coord.config import load
    from coord.server.main import run

    def end_with_the_tests() -> None:
        os.read(sys.stdin.fileno(), 1)
        os.kill(os.getpid(), signal.SIGTERM)

    threading.Thread(target=end_with_the_tests, daemon=True).start()
    flags = {"data-dir": data_dir, "listen-client-urls": _URL, "listen-peer-urls": _URL, "log-format": "json"}
    sys.exit(run(load(flags, {}, lambda path: "")))


if __name__ == "__main__":
    _main(*sys.argv[1:])
