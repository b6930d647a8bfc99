"""A program that catches `LockTimeout` still learns of an outage."""

import logging
import subprocess
import sys

import pytest
import trio

import coord
from bench.launcher import free_port
from coord.cli.waiting import holding
from coord.client.recipes.locks.lock import unreachable
from tests.client.recipes.async_rig import ONE, run_scenario
from tests.client.recipes.blocking_rig import a_client, served

WARNING = "a lock could not be acquired because the cluster is unavailable"


@pytest.mark.parametrize("wait", [0, 2])
def test_an_unreachable_lock_gets_one_warning_a_minute_and_a_taken_one_gets_none(wait, monkeypatch, caplog, capsys):
    monkeypatch.setattr(unreachable, "monotonic", trio.current_time)

    async def fail(client, kind):
        with pytest.raises(kind):
            async with client.lock("a", wait=wait):
                pass
        return caplog.text.count(WARNING)

    async def scenario(node, network, opened):
        async with opened[0].lock("a"):
            assert await fail(opened[1], coord.LockTaken) == 0
        network.cut(ONE)
        assert await fail(opened[0], coord.LockUnreachable) == 1
        await trio.sleep(50)
        assert await fail(opened[1], coord.LockUnreachable) == 1
        await trio.sleep(10)
        assert await fail(opened[1], coord.LockUnreachable) == 2

    run_scenario(scenario, 2)
    assert not capsys.readouterr().err, "pytest has set up `logging`"


def test_a_command_is_left_to_report_an_unreachable_lock_itself(monkeypatch, capsys):
    monkeypatch.setattr(logging.getLogger("coord"), "propagate", False)  # as if `logging` were not set up

    def fail(session, wait_s):
        unreachable.warn_of_unreachable(error := coord.LockUnreachable("no answer"))
        raise error

    with served() as (_, listener), a_client(listener) as client, pytest.raises(coord.LockUnreachable):
        holding(client, 10, fail, 1).__enter__()
    assert not capsys.readouterr().err


SCRIPT = """
import coord, sys
try:
    with coord.connect_sync(sys.argv[1], timeout=0.2).lock("backup", wait=0):
        pass
except coord.LockTimeout:
    print("skipped")
"""


@pytest.mark.slow
def test_a_script_without_logging_shows_the_warning_also_if_warnings_are_errors():
    words = [sys.executable, "-W", "error", "-c", SCRIPT, f"127.0.0.1:{free_port()}"]
    done = subprocess.run(words, capture_output=True, text=True, check=True)
    assert done.stdout == "skipped\n"
    assert done.stderr.startswith(f"coord: {WARNING}")
    assert done.stderr.count("\n") == 1
