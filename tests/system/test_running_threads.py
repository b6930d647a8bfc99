"""A process exits only when no thread of coord runs in OpenSSL. Hashing stands for OpenSSL's cleanup of a thread."""

from __future__ import annotations

import subprocess
import sys
import threading
from types import SimpleNamespace

import pytest

from coord.system import running_threads
from tests.client.recipes.blocking_rig import served

HAS_PROC = sys.platform == "linux"
PRELUDE = """
import atexit, hashlib, sys, threading
done = []
atexit.register(lambda: print(done))  # It runs after coord's handlers.
import coord
from coord.system import running_threads
running_threads._WAIT_S_MAX = 600
has_begun = threading.Event()

def use_openssl():
    has_begun.set()
    hashlib.pbkdf2_hmac("sha256", b"", b"", 500_000)
    done.append("done")
"""
CLOSED_CLIENT = """
from coord.client.sync.portal import Portal
run = Portal._run
Portal._run = lambda portal: (run(portal), use_openssl())
with coord.connect_sync(sys.argv[1]) as client:
    client.get("k")
"""
OPEN_CLIENT = """
client = coord.connect_sync(sys.argv[1])
client.get("k")
client._driver.post(use_openssl)
"""
COMMAND = """
from coord.cli.main import main
sys.argv[1:] = ["version"]
main()
threading.Thread(target=use_openssl, daemon=True).start()
"""


@pytest.mark.slow
@pytest.mark.parametrize("program", [CLOSED_CLIENT, OPEN_CLIENT, COMMAND], ids=["closed", "open", "command"])
def test_the_exit_waits_for_a_thread_that_runs(program):
    with served() as (_, listener):
        command = [sys.executable, "-c", f"{PRELUDE}{program}has_begun.wait()", listener.endpoint]
        said = subprocess.check_output(command, timeout=60, text=True)
    assert said.endswith("['done']\n") or not HAS_PROC


@pytest.fixture
def pauses(monkeypatch, tmp_path):
    """Give the module a virtual clock, and `tmp_path` as the kernel's list of threads."""
    made = []
    monkeypatch.setattr(running_threads, "time", SimpleNamespace(sleep=made.append))
    monkeypatch.setattr(running_threads, "real_time", SimpleNamespace(monotonic=lambda: sum(made)))
    monkeypatch.setattr(running_threads, "_THREADS", str(tmp_path))
    return made


def add_thread(directory, native_id, state):
    (directory / str(native_id)).mkdir()
    (directory / str(native_id) / "stat").write_text(f"{native_id} (a) R) {state} 1 2\n")


@pytest.mark.parametrize("state", ["R", "D"])
def test_threads_that_never_rest_delay_the_exit_by_one_second(pauses, tmp_path, state):
    add_thread(tmp_path, threading.get_native_id() + 1, state)
    add_thread(tmp_path, threading.get_native_id() + 2, state)
    running_threads.await_all_threads()
    assert sum(pauses) == pytest.approx(1, abs=0.01)


def test_nothing_waits_for_itself_or_for_threads_that_sleep_or_have_ended(pauses, tmp_path):
    own = threading.get_native_id()
    add_thread(tmp_path, own, "R")
    add_thread(tmp_path, own + 1, "S")
    running_threads.await_threads([own, own + 1, own + 2])
    assert pauses == []


def test_nothing_waits_without_proc(pauses, tmp_path):
    tmp_path.rmdir()
    running_threads.await_all_threads()
    assert pauses == []
