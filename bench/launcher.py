"""Runs processes of coord and etcd on free loopback ports, for tests and benchmarks."""

from __future__ import annotations

import os
import random
import signal
import socket
import ssl
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

from attrs import define, field

START_TIMEOUT_S = 180.0
STOP_TIMEOUT_S = 60.0
"""The longest time that a node may take to end after SIGTERM."""
SERVE = (sys.executable, "-m", "coord", "serve")


def _ports() -> Iterator[int]:
    """Yield ports in random order, each once. Each worker of a test run has its own ports.

    No outgoing connection gets one of them while its node is down. None ends in 0, 1 or 2, because such ports are for
    the nodes of `coord dev`.
    """
    worker = os.environ.get("PYTEST_XDIST_WORKER", "gw0")
    workers = os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1")
    mine = [port for port in range(10_000, 32_768) if port % 10 > 2][int(worker[2:]) :: int(workers)]
    random.shuffle(mine)
    return iter(mine)


_PORTS = _ports()


def free_port() -> int:
    """Return a port that nothing listens on and that no other test gets."""
    for port in _PORTS:
        with socket.socket() as probe, suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port
    raise AssertionError("no free ports")


def until(is_so: Callable[[], Any], timeout_s: float, what: str = "the condition", *, each_s: float = 0.02) -> Any:
    """Wait until `is_so` returns something true, and return that."""
    deadline = time.monotonic() + timeout_s
    while not (found := is_so()):
        assert time.monotonic() < deadline, f"not within {timeout_s} s: {what}"
        time.sleep(each_s)
    return found


@define(eq=False)
class Server:
    """A member of coord or etcd, which can be started many times on its data. In a `with` block it is ready."""

    directory: Path
    name: str = "n1"
    client_port: int = field(factory=free_port)
    peer_port: int = field(factory=free_port)
    advertised_port: int = 0
    """The port at which its peers reach it. With 0, it is the port that the node listens on."""
    flags: tuple[str, ...] = ()
    """The flags of every run."""
    wrapper: tuple[str, ...] = ()
    """Words before the command, such as a program that runs it."""
    ca_file: str = ""
    """The CA of its certificate, if it takes only TLS from clients."""
    program: tuple[str, ...] = SERVE
    scheme: str = "http"
    ready_path: str = "/readyz"
    environ: Mapping[str, str] = field(default=os.environ, repr=False)
    lives: int = 0
    process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.cleanup()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.cleanup()

    @property
    def log_path(self) -> Path:
        """The log of all runs."""
        return self.directory / "log"

    @property
    def endpoint(self) -> str:
        return f"127.0.0.1:{self.client_port}"

    @property
    def peer_url(self) -> str:
        return f"{self.scheme}://127.0.0.1:{self.advertised_port or self.peer_port}"

    @property
    def data(self) -> Path:
        return self.directory / "data"

    @property
    def pid(self) -> int:
        assert self.process is not None
        return self.process.pid

    def spawn(self, *flags: str, environ: Mapping[str, str] | None = None) -> subprocess.Popen[bytes]:
        """Start the process; its log goes to `log_path`."""
        self.lives += 1
        client = f"{self.scheme}://{self.endpoint}"
        peer = f"{self.scheme}://127.0.0.1:{self.peer_port}"
        command = [
            *self.wrapper, *self.program, f"--name={self.name}", f"--data-dir={self.data}",
            f"--listen-client-urls={client}", f"--advertise-client-urls={client}",
            f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={self.peer_url}",
            *self.flags, *flags,
        ]  # fmt: skip
        self.log_path.parent.mkdir(parents=True, exist_ok=True)
        with self.log_path.open("ab" if self.lives > 1 else "wb") as log:
            self.process = subprocess.Popen(command, stderr=log, env={**self.environ, **(environ or {})})
        return self.process

    def start(self, *flags: str, environ: Mapping[str, str] | None = None) -> None:
        """Start the process and wait until it is ready."""
        self.spawn(*flags, environ=environ)
        self.wait_ready()

    def wait_ready(self, timeout_s: float = START_TIMEOUT_S) -> None:
        """Wait until it serves linearizable reads."""
        assert self.process is not None
        deadline = time.monotonic() + timeout_s
        while self.http(self.ready_path)[0] != 200:
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise AssertionError(f"not ready, status {self.process.poll()}: {self.log_path.read_text()}")
            time.sleep(0.02)

    def kill(self) -> None:
        """Kill it with SIGKILL, as a crash would."""
        assert self.process is not None
        self.process.kill()
        self.process.wait()

    def terminate(self) -> int:
        """Stop it with SIGTERM, and return its exit status."""
        assert self.process is not None
        self.process.terminate()
        return self.process.wait(STOP_TIMEOUT_S)

    def stop(self, timeout_s: float = STOP_TIMEOUT_S) -> None:
        """Stop it if it runs, and kill it if that takes too long."""
        if self.process is not None:
            self.process.terminate()
            with suppress(subprocess.TimeoutExpired):
                self.process.wait(timeout_s)
        self.cleanup()

    def send(self, number: signal.Signals) -> None:
        assert self.process is not None
        self.process.send_signal(number)

    def cleanup(self) -> None:
        """End the process, whatever state it is in."""
        if self.process is not None and self.process.poll() is None:
            self.process.send_signal(signal.SIGCONT)
            self.kill()

    def http(self, path: str) -> tuple[int, str]:
        """Get a page; the status is 0 if the node does not answer."""
        try:
            trust = ssl.create_default_context(cafile=self.ca_file) if self.ca_file else None
            scheme = "https" if self.ca_file else "http"
            with urllib.request.urlopen(f"{scheme}://{self.endpoint}{path}", timeout=2, context=trust) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as error:
            with error:
                return error.code, error.read().decode()
        except OSError:
            return 0, ""


def single_etcd(program: str, directory: Path, *flags: str, **more: Any) -> Server:
    """Return an etcd that is a cluster by itself. `more` are fields of `Server`."""
    server = Server(directory, "default", program=(program,), ready_path="/health", **more)
    server.flags = (f"--initial-cluster={server.name}={server.peer_url}", "--log-level=error", *flags)
    return server
