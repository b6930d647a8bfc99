"""A node that is started by a link named `etcd`, as systemd would, on the data directory of an etcd."""

from __future__ import annotations

import json
import os
import shlex
import socket
import subprocess
import sys
from http.client import HTTPConnection
from pathlib import Path

import pytest
from attrs import evolve
from websockets.exceptions import InvalidStatus
from websockets.sync.client import connect

import coord
from bench.launcher import START_TIMEOUT_S, free_port, until
from coord.cli.main import main
from coord.config import load
from coord.disk import RealDisk
from coord.server.start.etcd_runbooks import why_refused
from coord.store.member_folder import data_path, make_member_folder
from tests.etcd.files.files import real

PROGRAMS = Path(sys.executable).parent
_SHA256_BYTES = 32


def status_of(port: int, path: str, method: str = "GET") -> int:
    connection = HTTPConnection("127.0.0.1", port, timeout=START_TIMEOUT_S)
    try:
        connection.request(method, path, headers={"Host": "a-monitor.example"})
        return connection.getresponse().status
    except OSError:
        return 0
    finally:
        connection.close()


def etcd_directory(path: Path) -> Path:
    (path / "member/snap").mkdir(parents=True)
    (path / "member/snap/db").write_bytes(real("3.5")[:-_SHA256_BYTES])
    return path


def commands_in(message: str) -> list[str]:
    return [line for line in message.splitlines() if line.startswith("  ")]


@pytest.mark.parametrize("command", ["etcd", "serve"])
def test_a_data_directory_of_etcd_is_not_touched(
    command: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    before = sorted(etcd_directory(tmp_path).rglob("*"))
    assert main([command, f"--data-dir={tmp_path}"]) == 1
    assert "coord snapshot restore" in capsys.readouterr().err
    assert sorted(tmp_path.rglob("*")) == before


@pytest.mark.parametrize("is_etcd", [True, False])
def test_no_node_starts_empty_at_any_point_of_the_move(tmp_path: Path, is_etcd: bool) -> None:
    data = etcd_directory(tmp_path / "data")
    (data / "member/wal").mkdir()
    (data / "member/wal/0000000000000000-0000000000000000.wal").touch()
    config = evolve(load({"data-dir": str(data)}, {}, str), is_etcd=is_etcd)
    refusal = why_refused(config)
    first = commands_in("\n".join(refusal))[0]
    assert subprocess.run(["sh", "-c", f"coord() {{ return 7; }}; {first}"], check=False).returncode == 7
    assert why_refused(config) == refusal, "after a conversion that has failed"
    for program, *words in map(shlex.split, first.split(" && ")):
        assert why_refused(config)
        assert (main(words) if program == "coord" else subprocess.call([program, *words])) == 0
    assert not why_refused(config)
    assert (data_path(data) / "identity").exists()
    assert sorted(one.name for one in (tmp_path / "data.member").iterdir()) == ["snap", "wal"]


def test_an_earlier_attempt_leaves_no_second_log_to_move(tmp_path: Path) -> None:
    data = etcd_directory(tmp_path / "data")
    make_member_folder(RealDisk(), data)
    refusal = why_refused(load({"data-dir": str(data)}, {}, str))
    assert commands_in("\n".join(refusal))[0].endswith(f" && mv {data}/member/snap {data}.member")


def test_the_second_command_empties_another_member(tmp_path: Path) -> None:
    data = etcd_directory(tmp_path / "data")
    (data / "log").mkdir()
    (data / "log/0000000000000000-0000000000000000.wal").touch()
    refusal = why_refused(load({"data-dir": str(data)}, {}, str))
    subprocess.run(["sh", "-c", commands_in("\n".join(refusal))[1]], check=True)
    assert not list(data.iterdir())
    assert sorted(one.name for one in (tmp_path / "data.member").iterdir()) == ["log", "snap"]


def test_the_second_command_leaves_the_converted_data_in_place(tmp_path: Path) -> None:
    data = etcd_directory(tmp_path / "data")
    first, second = commands_in("\n".join(why_refused(load({"data-dir": str(data)}, {}, str))))
    convert = f"coord() {{ mkdir {data}/member/coord; }}"
    subprocess.run(["sh", "-c", f"{convert}; {first}; {second}"], capture_output=True, check=False)
    assert [one.name for one in (data / "member").iterdir()] == ["coord"]


def test_the_version_is_in_the_first_line_as_with_etcd(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["etcd", "-version"]) == 0
    assert capsys.readouterr().out.startswith("etcd Version: 3.")


@pytest.mark.slow
def test_the_commands_of_the_message_move_the_data(tmp_path: Path) -> None:
    data = etcd_directory(tmp_path / "the data")
    (clients, peers, probes) = (free_port() for _ in range(3))
    (data / "wal").mkdir()
    (data / "wal/0000000000000000-0000000000000000.wal").touch()
    # k3s keeps this file in the data directory.
    (data / "config").write_text(
        f"name: n1\ndata-dir: {data}\nlisten-client-urls: http://127.0.0.1:{clients}\nmax-wals: 5\nlogger: zap\n"
        f"listen-peer-urls: http://127.0.0.1:{peers}\nlisten-metrics-urls: http://127.0.0.1:{probes}\n"
        "initial-cluster-token: ours\n"
    )
    (tmp_path / "etcd").symlink_to(PROGRAMS / "coord")
    command = [tmp_path / "etcd", "-config-file", data / "config"]
    environ = {**os.environ, "PATH": f"{PROGRAMS}:{os.defpath}", "NOTIFY_SOCKET": f"@coord-test-{peers}"}

    message = subprocess.run(command, env=environ, capture_output=True, text=True, check=False).stderr
    subprocess.run(["sh", "-c", commands_in(message)[0]], env=environ, check=True, capture_output=True)
    assert sorted(one.name for one in data.iterdir()) == ["config", "member"]
    assert (data / "member/wal/coord.wal").exists()

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd, (tmp_path / "log").open("wb") as log:
        systemd.bind(f"\0coord-test-{peers}")
        systemd.settimeout(START_TIMEOUT_S)
        with subprocess.Popen(command, env=environ, stderr=log) as node:
            try:
                while not systemd.recv(4096).startswith(b"READY=1"):
                    pass
                login = {"user": "alice", "password": "alice-password"}
                with coord.connect_sync(f"127.0.0.1:{clients}", timeout=START_TIMEOUT_S, **login) as client:
                    assert [pair.value for pair in client.range("app/color")] == [b"green"]
                until(lambda: status_of(probes, "/readyz") == 200, START_TIMEOUT_S, "ready")
                assert (status_of(probes, "/metrics"), status_of(probes, "/v3/kv/range", "POST")) == (200, 404)
                with connect(f"ws://127.0.0.1:{clients}/v3/watch", origin=f"http://127.0.0.1:{clients}", proxy=None):
                    pass
                with pytest.raises(InvalidStatus, match="403"):
                    connect(f"ws://127.0.0.1:{clients}/v3/watch", origin="https://news.example", proxy=None).close()
            finally:
                node.terminate()
    lines = [json.loads(line) for line in (tmp_path / "log").read_text().splitlines()]
    assert [line["names"] for line in lines if line["event"] == "config.settings.ignored"] == [["logger", "max-wals"]]


@pytest.mark.slow
def test_a_node_that_waits_for_its_cluster_is_alive_and_not_ready(tmp_path: Path) -> None:
    clients, peers, other, probes = (free_port() for _ in range(4))
    command = [
        *(PROGRAMS / "coord", "serve", f"--data-dir={tmp_path / 'data'}", "--initial-cluster-state=existing"),
        *(f"--listen-client-urls=127.0.0.1:{clients}", f"--listen-peer-urls=127.0.0.1:{peers}"),
        f"--initial-cluster=default=127.0.0.1:{peers},n2=127.0.0.1:{other}",
        f"--listen-metrics-urls=127.0.0.1:{probes}",
    ]
    with subprocess.Popen(command, env={**os.environ, "ETCD_NAME": "n1"}, stderr=subprocess.PIPE) as node:
        try:
            until(lambda: status_of(probes, "/livez") == 200, START_TIMEOUT_S, "alive")
            assert status_of(probes, "/readyz") == 503
        finally:
            node.terminate()
        assert b'"names":["ETCD_NAME"]' in node.communicate()[1]


@pytest.mark.slow
def test_the_initial_flags_count_only_at_the_first_start(tmp_path: Path) -> None:
    clients = free_port()
    peers = free_port()
    command = [
        *(PROGRAMS / "coord", "etcd", f"--data-dir={tmp_path / 'var/lib/etcd'}"),
        *(f"--listen-client-urls=http://127.0.0.1:{clients}", f"--listen-peer-urls=http://127.0.0.1:{peers}"),
    ]
    headers = []
    for more in (["--initial-cluster-token=first"], []):
        with subprocess.Popen([*command, *more], stderr=subprocess.DEVNULL) as node:
            try:
                until(lambda: node.poll() is not None or status_of(clients, "/readyz") == 200, START_TIMEOUT_S, "ready")
                assert node.poll() is None, more
                with coord.connect_sync(f"127.0.0.1:{clients}", timeout=START_TIMEOUT_S) as client:
                    client.put("k", b"v")
                    headers.append(client.status().header)
            finally:
                node.terminate()
    assert [header.revision for header in headers] == [2, 3]
    assert len({(header.cluster_id, header.member_id) for header in headers}) == 1
