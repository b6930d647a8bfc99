"""A node with the variables, the journal and the signals of a systemd unit. `make systemd` has the real systemd."""

from __future__ import annotations

import os
import resource
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from bench.launcher import START_TIMEOUT_S, free_port

pytestmark = pytest.mark.slow


class Service:
    def __init__(self, place: Path, stack: ExitStack) -> None:
        self.file = place / "coord.toml"
        self.port = free_port()
        self.peer = f"http://127.0.0.1:{free_port()}"
        self._stack = stack

    def start(self, settings: str = 'data-dir = "data"', *flags: str) -> None:
        self.file.write_text(settings)
        name = f"coord-service-{free_port()}"
        self._manager = self._stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        self._manager.bind(f"\0{name}")
        self._manager.settimeout(START_TIMEOUT_S)
        journal, stream = socket.socketpair()
        with journal, stream:
            journal.settimeout(START_TIMEOUT_S)
            self._journal = self._stack.enter_context(journal.makefile())
            found = os.fstat(stream.fileno())
            environ = {**os.environ, "NOTIFY_SOCKET": f"@{name}", "JOURNAL_STREAM": f"{found.st_dev}:{found.st_ino}"}
            urls = f"--listen-client-urls=http://127.0.0.1:{self.port}", f"--listen-peer-urls={self.peer}"
            command = [sys.executable, "-m", "coord", "serve", f"--config-file={self.file}", *urls, *flags]
            self.process = subprocess.Popen(command, cwd=self.file.parent, env=environ, stderr=stream.fileno())
        self._stack.enter_context(self.process)
        self._stack.callback(self.process.kill)
        resource.prlimit(self.process.pid, resource.RLIMIT_CORE, (0, 0))

    def logs(self, text: str) -> str:
        """Return the next line that has the text."""
        return next(line for line in self._journal if text in line)

    def says(self, text: str) -> str:
        """Return the next notification that has the text."""
        return next(said for _ in range(50) if text in (said := self._manager.recv(4096).decode()))

    def reload(self, settings: str) -> None:
        self.file.write_text(settings)
        self.process.send_signal(signal.SIGHUP)

    def status(self) -> int:
        # As journald does, read to the end. Stacks come in so many small writes that they fill the socket.
        self._journal.read()
        return self.process.wait(START_TIMEOUT_S)


@pytest.fixture
def service(tmp_path: Path) -> Iterator[Service]:
    with ExitStack() as stack:
        yield Service(tmp_path, stack)


def test_a_reload_sets_the_log_level_and_reports_the_rest(service: Service) -> None:
    service.start('log-level = "error"')
    service.says("READY=1")
    service.reload("nonsense = 1")
    assert service.logs("config.reload.failed").startswith("<3>{")
    service.reload('log-level = "info"\naudit = true')
    assert service.logs('"config.restart.needed","names":["audit"]').startswith("<4>{")
    assert service.logs("config.reload.finished").startswith("<6>{")


def test_the_signal_of_the_watchdog_leaves_stacks(service: Service) -> None:
    service.start()
    service.says("READY=1")
    service.process.send_signal(signal.SIGABRT)
    assert service.logs('.py", line')
    assert service.status() < 0


@pytest.mark.parametrize("settings", ["auto-rejoin = true", 'initial-cluster-state = "existing"'])
def test_a_waiting_node_is_started_says_why_and_survives_a_reload(service: Service, settings: str) -> None:
    service.start(settings, f"--initial-cluster=default={service.peer},other=http://127.0.0.1:{free_port()}")
    assert "\nSTATUS=waiting: " in service.says("READY=1")
    service.says("WATCHDOG=1")
    service.reload(settings)
    service.process.terminate()
    assert service.status() == 0


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize(
    ("settings", "flags", "reason"),
    [
        ("nonsense = 1", [], "nonsense"),
        ("", ["--nonsense"], "nonsense"),
        ('data-dir = "coord.toml/data"', [], "choose another"),
        ('cert-file = "no.crt"\nkey-file = "no.key"', [], "no.crt"),
    ],
)
def test_a_wrong_setting_is_not_restarted(service: Service, settings: str, flags: list[str], reason: str) -> None:
    service.start(settings, *flags)
    assert service.logs("node.process.failed").startswith("<3>{")
    assert reason in service.says("STATUS=failed: ")
    assert service.status() == os.EX_CONFIG


def test_a_taken_port_is_restarted(service: Service) -> None:
    with socket.create_server(("127.0.0.1", service.port)):
        service.start()
        assert service.status() == 1


def test_an_archive_that_cannot_be_written_is_reported_at_the_start(service: Service) -> None:
    service.start('archive-dir = "coord.toml/archive"')
    service.says("archive-dir: write to")
    assert "mount or create" in service.logs("archive.disk.failed")
    with closing(HTTPConnection("127.0.0.1", service.port)) as connection:
        connection.request("GET", "/metrics")
        metrics = connection.getresponse().read().decode().splitlines()
    assert {"coord_archive_failing 1", 'coord_server_directory_unusable{setting="archive-dir"} 1'} <= set(metrics)
