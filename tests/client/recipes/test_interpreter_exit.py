"""Calls made while the program ends succeed or raise, and never keep the program from ending."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.client.recipes.blocking_rig import served

PROGRAM = """
import atexit, sys, threading
import coord

def enter(what):
    with what:
        pass

def use_all():
    uses = {
        "put": lambda: client.put("k", b"v"),
        "queue": lambda: (queue.put(b"v"), queue.get()),
        "lock": lambda: enter(session.lock("a")),
        "lead": lambda: enter(session.lead("b")),
        "register": lambda: enter(session.register("db", "a:2")),
        "check": lambda: enter(other.register("db", "a:3", check=lambda: True)),
        "update": lambda: registration.update({"zone": "b"}),
        "changed": lambda: view.changed(view.version if sys.is_finalizing() else -1),
        "leave": lambda: registration.__exit__(None, None, None),
        "close": client.close,
    }
    for name, use in uses.items():
        try:
            use()
            print(name, "works", flush=True)
        except Exception as error:
            print(name, error, flush=True)

class Late:
    def __del__(self):
        use_all()

client = coord.connect_sync(sys.argv[1], timeout=5)
session, other = client.session().__enter__(), client.session().__enter__()
queue = client.queue("jobs")
registration = session.register("api", "a:1").__enter__()
view = client.discover("api").__enter__()
if sys.argv[2] == "atexit":
    atexit.register(use_all)
elif sys.argv[2] == "thread":
    threading.Thread(target=lambda: (threading.main_thread().join(), use_all())).start()
else:
    _late = Late()  # the first to go
"""
WITHOUT_THREADS = {"put", "queue", "leave", "close"}
NEEDS = "the client cannot be used while the Python interpreter is shutting down, because threads no longer run"


@pytest.mark.slow
@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("when", ["atexit", "thread", "destructor"])
def test_nothing_waits_forever_while_a_program_ends(when: str) -> None:
    with served() as (_, listener):
        program = [sys.executable, "-c", PROGRAM, listener.endpoint, when]
        ended = subprocess.run(program, check=True, timeout=30, capture_output=True, text=True)
    results = dict(line.split(" ", 1) for line in ended.stdout.splitlines())
    assert ended.stderr == ""
    if when == "destructor":
        assert results == {name: "works" if name in WITHOUT_THREADS else NEEDS for name in results}
    else:
        assert set(results.values()) == {"works"}
    assert len(results) == 10


LEFT_BY_DESTRUCTOR = """
import sys
import coord

class Late:
    def __del__(self):
        self.inner.__exit__(None, None, None)

_late = Late()  # the first to go
client = coord.connect_sync(sys.argv[1], timeout=5)
outer = client.lock("a")
if sys.argv[2] == "reentrant":
    outer.__enter__()
_late.inner = client.lock("a", reentrant=True)
_late.inner.__enter__()
"""


@pytest.mark.slow
@pytest.mark.parametrize(("block", "keys_left"), [("only", 0), ("reentrant", 1)])
def test_a_destructor_frees_a_lock_only_with_its_outermost_block(block: str, keys_left: int) -> None:
    with served() as (node, listener):
        subprocess.run([sys.executable, "-c", LEFT_BY_DESTRUCTOR, listener.endpoint, block], check=True, timeout=30)
        assert len(node.keys_below(b"a/")) == keys_left
