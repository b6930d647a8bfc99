"""Commands wait for a cluster that is late, full or far away, and say so (S45)."""

from __future__ import annotations

import pytest

from coord.cli import global_flags, waiting
from coord.cli.commands import elect, lock, register
from coord.cli.main import main
from coord.cli.signals import Interrupted
from coord.client.reconnect import dial_websocket
from coord.client.sync import driver
from coord.errors import no_space
from coord.runtime.current import current_loop
from coord.transport.link import LinkFailed
from tests.client.recipes.blocking_rig import served


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr(waiting, "PAUSE_S", 0.01)
    monkeypatch.setattr(global_flags, "_REFUSED_TIMEOUT_S", 0.05)


@pytest.mark.parametrize(("module", "line"), [(lock, "lock a"), (elect, "elect a me"), (register, "register a h:80")])
def test_a_command_outlasts_a_late_start_and_a_full_store(module, line, monkeypatch):
    said, keys = [], []

    async def dial(endpoint, timeout):
        if not said:
            raise LinkFailed("connection refused")
        return await dial_websocket(endpoint, timeout)

    def interrupt(_):
        keys.extend(node.keys_below(b"a/"))
        raise Interrupted

    monkeypatch.setattr(driver, "dial_websocket", dial)
    monkeypatch.setattr(waiting, "show_message", said.append)
    monkeypatch.setattr(module, "show", interrupt)
    with served() as (node, listener):
        node.refusals = [no_space()] * 3
        assert main([f"--endpoints={listener.endpoint}", *line.split()]) == 0
    assert len(keys) == 1
    assert [one.rpartition(": ")[2] for one in said] == ["connection refused", "database space exceeded"]


@pytest.mark.parametrize(
    ("why", "flag"), [("refused", "--wait=0"), ("refused", "--wait=0.2s"), ("bad certificate", "--ttl=5")]
)
def test_a_limit_or_a_wrong_certificate_ends_the_wait(why, flag, monkeypatch, capfd):
    async def dial(endpoint, timeout):
        raise LinkFailed(why)

    monkeypatch.setattr(driver, "dial_websocket", dial)
    assert main(["--endpoints=node.invalid:1", "lock", "a", flag]) == 1
    assert why in capfd.readouterr().err


def test_a_slow_dial_has_longer_than_one_that_is_refused(monkeypatch):
    async def dial(endpoint, timeout):
        await current_loop().sleep(0.2)
        return await dial_websocket(endpoint, timeout)

    monkeypatch.setattr(driver, "dial_websocket", dial)
    with served() as (_, listener):
        assert main([f"--endpoints={listener.endpoint}", "put", "k", "v"]) == 0
