"""`coord locks` against a real node, with a lock of etcd's JSON API."""

from __future__ import annotations

import io
import json
import os
import signal
import socket
import sys
from http.client import HTTPConnection

import pytest

import coord
from coord.cli.main import main
from coord.cli.signals import Interrupted
from coord.client.connection.name import VARIABLE, client_name
from coord.errors import ResourceExhausted, Unavailable
from coord.protocol.access.user_limits import limit_text
from coord.testing.local_node import local_node
from coord.types import program_of


def test_a_name_is_given_or_in_the_environment_or_that_of_the_process(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(VARIABLE, raising=False)
    monkeypatch.setattr(sys, "argv", ["/opt/report/__main__.py"])
    assert client_name() == f"report[{os.getpid()}]@{socket.gethostname()}"
    assert program_of(client_name()) == "report"
    for arguments in ([], [""], ["-c"], ["__main__.py"]):
        monkeypatch.setattr(sys, "argv", arguments)
        assert program_of(client_name()) == "python"
    monkeypatch.setenv(VARIABLE, "caf\udce9")
    assert (client_name(), client_name("given")) == ("caf\\udce9", "given")


@pytest.mark.slow
def test_a_lock_of_etcd_is_listed_and_broken_only_after_a_yes(
    capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def command(line: str, answer: bytes = b"") -> tuple[int, str]:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(answer)))
        return main([*line.split(), "--endpoints", endpoint, "--command-timeout=60s"]), capfd.readouterr().out

    with local_node() as endpoint, coord.connect_sync(endpoint, timeout=60) as client:
        assert command("locks") == (0, "Nobody holds a lock.\n")
        client.set_cluster_version()
        link = HTTPConnection(endpoint)
        for path, body in (("lease/grant", {"TTL": 600, "ID": 7}), ("lock/lock", {"name": "am9i", "lease": 7})):
            link.request("POST", f"/v3/{path}", json.dumps(body), {"User-Agent": "agent/1"})
            link.getresponse().read()
        link.close()
        client.put("other/7", b"", lease=7)
        client.put("note", b"", lease=7)

        [lock] = json.loads(command("locks j -w json")[1])["locks"]
        assert (lock["name"], lock["holders"][0]["holder"]["name"]) == ("job", "agent/1")
        assert "held by agent/1 from 127.0.0.1:" in command("lease timetolive 7 --holder")[1]
        status, plan = command("locks break job", b"y\n")
        assert (status, plan.splitlines()[2:]) == (1, ["  its lock other", "  the key note"])
        assert client.leases() == [7], "piped input is no answer"
        assert command("locks break job --yes")[0] == 0
        assert client.leases() == []


@pytest.mark.slow
def test_a_watch_of_the_locks_outlasts_an_outage_and_a_limit(
    capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def locks(client: coord.BlockingClient, prefix: bytes) -> object:
        if failure := failures.pop(0):
            raise failure
        return ask(client, prefix)

    refusal = ResourceExhausted(limit_text("ann", "requests", 1))
    failures = [None, Unavailable("no leader"), None, refusal, refusal, None, Interrupted(signal.SIGINT)]
    ask = coord.BlockingClient.locks
    monkeypatch.setattr(coord.BlockingClient, "locks", locks)
    monkeypatch.setattr("coord.cli.commands.locks.locks._POLL_S", 0)
    monkeypatch.setattr("coord.cli.commands.locks.locks.exit_when_reader_closes", lambda: None)
    with local_node() as endpoint:
        assert main(["locks", "--watch", "--endpoints", endpoint, "--command-timeout=60s"]) == 0
    out, err = capfd.readouterr()
    assert out.count("Nobody holds a lock") == 3
    assert err.splitlines() == [
        f"{why}: the last list of locks may be out of date" for why in ("the cluster does not answer", refusal)
    ]
