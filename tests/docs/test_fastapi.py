"""The manual's service for FastAPI, run unchanged: two processes of uvicorn beside a real node."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

import coord
from bench.launcher import free_port, until
from tests.docs.test_examples import Access, examples

SOON_S = 60.0
SHOP, EXPORT = (code for _, code in examples("python", "docs/frameworks.md") if "from fastapi" in code)


@contextmanager
def serving(directory: Path, access: Access) -> Iterator[tuple[str, subprocess.Popen[bytes]]]:
    """Run the service in `directory`. Yields its address and its process."""
    port = free_port()
    address = f"127.0.0.1:{port}"
    command = [sys.executable, "-m", "uvicorn", "shop:app", "--port", str(port)]
    environ = {**os.environ, "ADDRESS": address, **access, "PYTHONWARNINGS": "error"}
    with subprocess.Popen(command, cwd=directory, env=environ) as process:
        try:
            yield address, process
        finally:
            process.kill()


def ask(address: str, path: str, method: str = "GET") -> object:
    with urllib.request.urlopen(urllib.request.Request(f"http://{address}{path}", method=method)) as answer:
        return json.load(answer)


wait_until = partial(until, timeout_s=SOON_S)


@pytest.mark.slow
def test_the_example_service_serves_and_follows_its_settings_in_two_processes(tmp_path: Path, access: Access) -> None:
    tmp_path.joinpath("shop.py").write_text(SHOP, encoding="utf-8")
    with (
        coord.connect_sync(access.get("COORD_ENDPOINTS"), profile=access.get("COORD_PROFILE")) as client,
        client.discover("shop") as shop,
        client.observe("reporter") as leaders,
        serving(tmp_path, access) as (first, one),
        serving(tmp_path, access) as (second, another),
    ):
        processes = {first: one, second: another}
        wait_until(lambda: [its.address for its in shop] == sorted([first, second]))
        assert [ask(at, "/") for at in (first, second)] == ["hello", "hello"]
        client.put("settings/greeting", b"welcome")
        wait_until(lambda: [ask(at, "/") for at in (first, second)] == ["welcome", "welcome"])

        sold = [ask(at, "/buy", "POST") for at in (first, second, first)]
        assert sold == [1, 2, 3]

        # One process writes the reports. When it ends, the other one does, and the first is no longer discovered.
        wait_until(lambda: client.get("report") is not None)
        leader = next(owner.value.decode() for owner in leaders if owner)
        other = second if leader == first else first
        processes[leader].terminate()
        processes[leader].wait(SOON_S)
        wait_until(lambda: [its.address for its in shop] == [other])
        assert next(owner.value.decode() for owner in leaders if owner) == other


@pytest.mark.slow
def test_a_stream_holds_its_lock_until_its_reader_disconnects(tmp_path: Path, access: Access) -> None:
    tmp_path.joinpath("shop.py").write_text(EXPORT, encoding="utf-8")
    with (
        coord.connect_sync(access.get("COORD_ENDPOINTS"), profile=access.get("COORD_PROFILE")) as client,
        serving(tmp_path, access) as (address, _),
    ):
        wait_until(lambda: listens(address))
        with urllib.request.urlopen(f"http://{address}/export") as stream:
            assert [stream.readline(), stream.readline()] == [b"row 0\n", b"row 1\n"]
            assert client.holder("export") is not None
        wait_until(lambda: client.holder("export") is None)


def listens(address: str) -> bool:
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0
