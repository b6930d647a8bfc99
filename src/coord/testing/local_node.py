"""Runs a real node on this machine, for tests that use asyncio, threads, or another language.

The node is a subprocess with free ports and a temporary directory. It exits when its standard input is closed, so it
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
from coord.system import real_time
from coord.system.libraries import MissingLibraryError, installation_advice
from coord.system.windows import refuse_windows

_URL: Final = "http://127.0.0.1:0"
_POLL_S: Final = 0.01
_EXIT_MISSING_LIBRARY: Final = 69
"""The node exits with this status if it lacks a library. The last line of its log then says what to install."""
START_WITHIN_S: Final = 120.0
"""How long to wait for the node to start. It usually takes about a second, but much longer on a busy machine."""


@contextmanager
def local_node() -> Iterator[str]:
    """Run a node, and yield its endpoint."""
    refuse_windows()
    with TemporaryDirectory(prefix="coord-") as name:
        log = Path(name, "log")
        command = [sys.executable, "-m", __name__, str(Path(name, "data"))]
        # Start the node in its own process group, so that Ctrl-C interrupts only the tests and not the node.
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
    deadline = real_time.monotonic() + START_WITHIN_S
    while process.poll() is None and real_time.monotonic() < deadline:
        for line in log.read_bytes().splitlines():
            if b'"node.service.ready"' in line:
                (url,) = json.loads(line)["client_urls"]
                return str(url).removeprefix("http://")
        time.sleep(_POLL_S)
    logged = log.read_text(errors="replace")
    if process.returncode == _EXIT_MISSING_LIBRARY:
        raise MissingLibraryError(logged.splitlines()[-1])
    raise RuntimeError(f"the node for the tests did not start:\n{logged}")


def empty(endpoint: str) -> None:
    """Delete all keys and leases on the node, so that a test sees no leftovers from the previous test."""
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
    try:
        _main(*sys.argv[1:])
    except Exception as error:
        if advice := installation_advice(error):
            print(advice, file=sys.stderr)
            sys.exit(_EXIT_MISSING_LIBRARY)
        raise
