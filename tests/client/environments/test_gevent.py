"""The blocking client under gevent, with TLS. gunicorn patches before the import, or with `--preload` after it."""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import greenlet
import pytest
import trustme

from coord.loops.current import current_loop, serving
from tests.cli.runners import node

pytestmark = pytest.mark.slow

APPLICATION = """
import os, time
import coord
from coord.client.sync import threads

client, other = (coord.connect_sync(profile="shop.toml", timeout=60) for _ in range(2))
with coord.connect_sync(profile="shop.toml", timeout=60) as setup:
    setup.put("count", b"0")
api = other.discover("api").__enter__()
jobs = client.queue("jobs")
guard, inside = threads.rlock(), []

def app(environ, respond):
    with guard:
        inside.append(1)
        time.sleep(0.001)
        assert inside.pop() and not inside
    with client.session(60) as session, session.lock("count") as lock:
        count = b"%d" % (int(other.get("count").value) + 1)
        client.put("count", count, fence=lock)
        with session.register("api", f"a:{int(count)}"):
            while f"a:{int(count)}" not in [one.address for one in api]:
                time.sleep(0.001)
    jobs.put(count)
    respond("200 OK", [])
    return [jobs.get(60)]
"""

SUPERVISOR = """
import coord, coord.client.recipes.supervisor.blocking
from gevent import monkey

client = coord.connect_sync(profile="shop.toml", timeout=60)
monkey.patch_all()
supervisor, seen = client.supervisor(), []

def work(item):
    seen.append(item.value)
    if len(seen) == 2:
        supervisor.stop()

supervisor.queue("orders", work)
for value in (b"a", b"b"):
    client.queue("orders").put(value)
supervisor.run()
assert seen == [b"a", b"b"]
"""


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Has the application, and the profile of a running node."""
    path = tmp_path_factory.mktemp("gevent")
    authority = trustme.CA()
    authority.cert_pem.write_to_path(path / "ca.crt")
    pem = str(path / "node.pem")
    authority.issue_cert("localhost", "127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    (path / "web.py").write_text(APPLICATION)
    with node(path / "node", "--cert-file", pem, "--key-file", pem) as server:
        port = server.endpoint.rpartition(":")[2]
        (path / "shop.toml").write_text(f'endpoints = ["https://localhost:{port}"]\ncacert = "ca.crt"\n')
        yield path


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("flags", [["--preload", "--workers=2"], []], ids=["preload", "plain"])
def test_requests_take_turns_under_gunicorn(directory: Path, flags: list[str]) -> None:
    def ask(_: int) -> int:
        with closing(HTTPConnection(*address, timeout=60)) as connection:
            connection.request("GET", "/")
            return int(connection.getresponse().read())

    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = listener.getsockname()
        command = [sys.executable, "-m", "gunicorn", "web:app", "-kgevent", f"--bind=fd://{listener.fileno()}", *flags]
        server = subprocess.Popen(command, cwd=directory, pass_fds=[listener.fileno()], env={"HOME": str(directory)})
    with server, ThreadPoolExecutor(30) as pool:
        try:
            assert sorted(pool.map(ask, range(30))) == list(range(1, 31))
        finally:
            server.terminate()


def test_a_supervisor_that_was_imported_before_the_patch_works(directory: Path) -> None:
    subprocess.run([sys.executable, "-c", SUPERVISOR], cwd=directory, timeout=60, check=True)


@pytest.mark.parametrize("patch", ["gevent.monkey.patch_all", "eventlet.monkey_patch"])
def test_an_idle_view_lets_other_green_threads_run(patch: str) -> None:
    program = f"""
import {patch.rpartition(".")[0]}, threading
from coord.client.sync import threads
{patch}()
assert type(threads.idle_lock()) is type(threading.Lock())
"""
    subprocess.run([sys.executable, "-W", "ignore", "-c", program], timeout=60, check=True)


def test_each_green_thread_keeps_its_own_loop() -> None:
    def serve(loop: Any) -> object:
        with serving(loop):
            main.switch()
            return current_loop()

    main = greenlet.getcurrent()
    threads = {name: greenlet.greenlet(serve) for name in ("first", "second")}
    for name, thread in threads.items():
        thread.switch(name)
    for name, thread in threads.items():
        assert thread.switch() == name
