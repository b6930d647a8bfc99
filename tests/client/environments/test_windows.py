"""The client works without what Windows lacks, and all else says in one sentence that it needs WSL."""

from __future__ import annotations

import asyncio
import os
import select
import subprocess
import sys
from datetime import datetime, timedelta, tzinfo

import pytest

import coord
from coord.client.recipes.jobs.periods import schedule_of
from coord.client.recipes.jobs.zones import Zone
from coord.loops.on_threads import files
from coord.system.windows import ONLY_THE_CLIENT
from coord.testing.local_node import local_node
from tests.client.environments import windows_program

AS_ON_WINDOWS = """
import asyncio, concurrent.futures.thread, getpass, runpy, ssl, sys, tempfile, types, uuid, zoneinfo
import click, trio, trio.testing

# The modules above run on Linux and keep the real ones. coord, which is loaded later, gets these copies.
for name, lacking in {
    "os": "fork register_at_fork fchmod fchown chown geteuid getuid killpg memfd_create readv O_CLOEXEC O_NOFOLLOW "
    "O_DIRECTORY O_NONBLOCK pipe dup",  # the last two exist, but not for files that `select` takes
    "select": "poll epoll POLL EPOLL PIPE_BUF",
    "signal": "SIGHUP SIGQUIT SIGKILL SIGPIPE SIGCHLD SIGUSR SIGURG SIGSTOP SIGCONT SIGALRM pthread_ setitimer",
    "socket": "AF_UNIX MSG_DONTWAIT MSG_NOSIGNAL TCP_NOTSENT_LOWAT TCP_USER_TIMEOUT",
    "time": "CLOCK_ clock_gettime tzset",
}.items():
    copy = types.ModuleType(name)
    real = vars(__import__(name))
    vars(copy).update({key: one for key, one in real.items() if not key.startswith(tuple(lacking.split()))})
    sys.modules[name] = copy
sys.modules.update(dict.fromkeys(["fcntl", "termios", "resource", "pwd", "grp"]))
sys.platform = "win32"
"""


def run_as_on_windows(code, *arguments, **variables):
    command = [sys.executable, "-c", AS_ON_WINDOWS + code, *arguments]
    return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, timeout=120, check=False)


@pytest.fixture(scope="module")
def endpoint():
    """By a name, so that the client looks it up."""
    with local_node() as address:
        yield address.replace("127.0.0.1", "localhost")


@pytest.mark.slow
@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("stack", windows_program.STACKS)
def test_each_client_works(endpoint, stack):
    code = f"runpy.run_path({windows_program.__file__!r}, run_name='__main__')"
    result = run_as_on_windows(code, stack, COORD_ENDPOINTS=endpoint)
    assert (result.stdout, result.stderr) == ("works\n", "")


@pytest.mark.slow
def test_each_public_name_loads():
    assert run_as_on_windows("from coord import *").stderr == ""


@pytest.mark.slow
@pytest.mark.parametrize("command", ["serve", "get"])
def test_a_command_says_one_sentence(command):
    result = run_as_on_windows("import coord.__main__", command, "--help")
    assert (result.returncode, result.stderr) == (1, f"Error: {ONLY_THE_CLIENT}\n")


@pytest.mark.slow
@pytest.mark.nightly_but(1)
@pytest.mark.parametrize(
    "code",
    [
        "from coord.testing import open_cluster",
        "from coord.testing import Program",
        "from coord.testing.local_node import local_node; local_node().__enter__()",
    ],
)
def test_a_node_for_tests_names_wsl(code):
    assert run_as_on_windows(code).stderr.endswith(f"RuntimeError: {ONLY_THE_CLIENT}\n")


def test_the_default_loop_of_windows_is_refused_at_once(monkeypatch):
    async def main():
        async with coord.connect("never-called:1"):
            pytest.fail("this loop cannot wait for sockets")

    # Linux cannot run the real one.
    monkeypatch.setattr("coord.loops.on_asyncio.loop.BaseProactorEventLoop", asyncio.SelectorEventLoop)
    with pytest.raises(RuntimeError, match=r"on Windows.*SelectorEventLoop.*WSL"):
        asyncio.run(main())


def test_a_failed_connect_wakes_its_task(monkeypatch):
    """Windows reports it as an exceptional condition, and not as a socket that can be written."""
    monkeypatch.setattr(select, "select", lambda readers, writers, exceptional, timeout: ([], [], exceptional))
    poll = files._Select()
    poll.register(7, select.POLLOUT)
    assert poll.poll(0) == [(7, select.POLLOUT)]


def test_a_schedule_asks_for_no_local_time_around_the_epoch():
    """Python looks a day back to find a local time, and Windows refuses times before 1970."""

    class AsOnWindows(tzinfo):
        def utcoffset(self, moment):
            assert moment.replace(tzinfo=None) > datetime(1970, 1, 3)
            return timedelta()

        def dst(self, moment):
            return timedelta()

    schedule_of(None, "* * * * *", Zone("UTC", "UTC0", AsOnWindows()))
