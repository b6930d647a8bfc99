"""The blocking client in a program whose threads and sockets eventlet has made green."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.cli.runners import node

PROGRAM = """
import os, sys, time
import eventlet
if sys.argv[2] == "late":
    import coord.client.sync.client
eventlet.monkey_patch()
import coord

with coord.connect_sync(sys.argv[1], timeout=60) as client, client.session(60) as session:
    def count(_):
        with client.session(60) as own, own.lock("counter") as lock:
            client.put(sys.argv[2], (client.get(sys.argv[2]).value + b"x"), fence=lock)

    client.put(sys.argv[2], b"")
    with client.watch(sys.argv[2]) as watch:
        waiting = eventlet.spawn(watch.next, 60)
        list(eventlet.GreenPool().imap(count, range(5)))
        assert waiting.wait().events[0].kv.value == b"x"
    assert client.get(sys.argv[2]).value == b"xxxxx"
    with client.discover("api") as api, session.register("api", "a:1"):
        api.changed(0, timeout=60)
        if not (child := os.fork()):
            eventlet.hubs.use_hub()
            os._exit(api.pick().address != "a:1" or not client.put("child", b""))
        assert os.waitpid(child, 0)[1] == 0
"""


@pytest.mark.slow
def test_locks_watches_and_forks_work_under_eventlet(tmp_path: Path) -> None:
    with node(tmp_path / "node") as server:
        for patched in ("early", "late"):
            command = [sys.executable, "-W", "ignore", "-c", PROGRAM, server.endpoint, patched]
            done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
            assert done.returncode == 0, done.stderr
