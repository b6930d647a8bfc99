"""S21: uWSGI forks in C, and runs none of Python's hooks. The client notices that at each of its entries."""

import multiprocessing
import subprocess
import sys
import threading

import pytest

from coord.client.sync import threads
from tests.client.recipes.blocking_rig import served

pytestmark = pytest.mark.slow

PROGRAM = """
import asyncio, ctypes, os, signal, sys, threading, time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import make_dataclass
from pathlib import Path
import coord

client = coord.connect_sync(sys.argv[1])
opening = coord.connect(sys.argv[1])
if sys.argv[2] == "used":
    held = client.lock("held").acquire()
    session = client.session().__enter__()
    registration = session.register("api", "a:1").__enter__()
    view = client.discover("api").__enter__()
    settings = client.settings("cfg", make_dataclass("Limits", [("rate", int, 0)])).open()
    watch = client.watch("cfg/rate")

def key_of_lock(name="a"):
    with client.lock(name) as lock:
        return lock.key

def keys_of_threads():
    with ThreadPoolExecutor(8) as pool:
        (lease,) = {key[2:] for key in pool.map(key_of_lock, "abcdefgh")}
    return lease

def waits_for_many_locks():
    locks = [threading.Lock() for _ in range(2000)]
    return all(lock.acquire() and not lock.acquire(timeout=1e-5) for lock in locks)

async def key_of_async_lock():
    async with opening as other, other.lock("a") as lock:
        return lock.key

def other_threads():
    time.sleep(0.01)
    tasks = [task for task in Path("/proc/self/task").iterdir() if task.name != str(os.getpid())]
    try:
        lines = [line for task in tasks for line in (task / "status").read_text().splitlines()]
    except OSError:
        return ["running"]
    return [line for line in lines if "State" in line or "ctxt_switches" in line]

def fork_while_idle():
    # Python hangs in a child if another thread wanted the GIL at the fork. So keep only a child of an idle parent.
    while True:
        before = other_threads()
        if any("running" in line for line in before):
            continue
        go, says_go = os.pipe()
        if not (child := ctypes.PyDLL(None).fork()):
            os.read(go, 1)
            signal.alarm(20)
            os.write(1, f"{eval(sys.argv[3])}\\n".encode())
            os._exit(0)
        if other_threads() == before:
            os.write(says_go, b"!")
            return child
        os.kill(child, signal.SIGKILL)

children = [fork_while_idle() for _ in range(2)]
client.put("cfg/rate", b"7")
assert [os.waitpid(child, 0)[1] for child in children] == [0, 0]
if sys.argv[2] == "used":
    client.put("k", b"", fence=held)
    assert watch.next(5) and len(view) == 1
    session.check()
"""


def results_of_two_children(state, expression):
    with served() as (_, listener):
        command = [sys.executable, "-c", PROGRAM, listener.endpoint, state, expression]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.splitlines()


@pytest.mark.nightly_but(2)
@pytest.mark.parametrize("state", ["unused", "used"])
@pytest.mark.parametrize("expression", ["key_of_lock()", "keys_of_threads()", "asyncio.run(key_of_async_lock())"])
def test_siblings_draw_different_leases(state, expression):
    assert len(set(results_of_two_children(state, expression))) == 2


@pytest.mark.nightly_but(3)
@pytest.mark.parametrize(
    "expression",
    [
        "held.is_lost",
        "session.close() is None",
        "client.close() is None",
        "not registration.is_registered",
        "view.pick().address == 'a:1' and not view.is_stale",
        "settings.changed(settings._loader.current, timeout=5).rate == 7",
        "watch.next(5).events[0].kv.value == b'7'",
        "not watch.is_live",
        "client.get('nothing') is None",
    ],
)
def test_the_first_use_in_a_child_leaves_the_parent_alone(expression):
    assert results_of_two_children("used", expression) == ["True", "True"]


def test_the_idle_threads_of_views_leave_the_locks_of_a_child_intact():
    """The child's threads overwrite the stacks of the parent's. Then it waits in each slot of Python's lock table."""
    assert results_of_two_children("used", "keys_of_threads() and waits_for_many_locks()") == ["True", "True"]


def test_without_shared_memory_an_idle_thread_never_blocks_on_a_lock_of_python(monkeypatch):
    def refuse(_):
        raise OSError("/dev/shm is read-only")

    monkeypatch.setattr(multiprocessing, "get_context", refuse)
    idle = threads.idle_lock()
    assert not isinstance(idle, threading.Lock)
    assert not idle.acquire(timeout=0.03)
    threading.Timer(0.03, idle.release).start()
    assert idle.acquire(timeout=30)
    assert not idle.acquire(blocking=False)
