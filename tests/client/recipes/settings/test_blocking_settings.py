"""Settings that follow the keys below a name, for threads."""

from __future__ import annotations

import os
from dataclasses import dataclass

import pytest

from coord.errors import ClientClosed
from coord.protocol.ops import Op
from tests.client.recipes.blocking_rig import a_client, ended, in_thread, served, wait_until


@dataclass(frozen=True)
class Limits:
    rate: int = 100
    colour: str = "green"


def test_settings_follow_the_keys(caplog: pytest.LogCaptureFixture) -> None:
    with served() as (_, listener), a_client(listener) as client, a_client(listener, seed=2) as other:
        client.put("api/rate", b"5")
        with other.settings("api", Limits) as settings:
            first = settings.current
            assert first == Limits(5)
            with pytest.raises(TimeoutError, match=r"under api/ have not changed within 0\.05 s"):
                settings.changed(timeout=0.05)
            client.put("api/colour", b"red")
            assert settings.changed(first, timeout=5) == Limits(5, "red")
            assert settings.changed(first) is settings.current  # returns at once
            client.put("api/rate", b"many")
            wait_until(
                lambda: (
                    "the new settings under api/ are invalid, so the previous values remain in use: "
                    "rate: 'many' is not a valid int" in caplog.messages
                )
            )
            assert settings.current == Limits(5, "red")
            with pytest.raises(ValueError, match="the settings under the prefix api/ are invalid"):
                other.settings("api", Limits).__enter__()
            waiting, raised = in_thread(settings.changed)
        ended(waiting)
        assert [type(error) for error in raised] == [ClientClosed]
        assert settings.current == Limits(5, "red")


def test_a_forked_process_follows_the_keys_by_itself() -> None:
    with (
        served() as (_, listener),
        a_client(listener) as client,
        a_client(listener, seed=2) as other,
        other.settings("api", Limits) as settings,
    ):
        read, write = os.pipe()
        child = os.fork()
        if not child:
            known = settings.current
            os.write(write, b"ready")
            try:
                seen = settings.changed(known, timeout=5).rate
            except TimeoutError:
                seen = 0
            os.write(write, b"%d" % seen)
            os._exit(0)
        assert os.read(read, 5) == b"ready"
        client.put("api/rate", b"7")
        assert os.read(read, 1) == b"7"
        os.waitpid(child, 0)
        os.close(read)
        os.close(write)
        assert settings.changed(Limits(), timeout=5) == Limits(7)


@pytest.mark.slow
def test_a_process_that_starts_in_an_outage_has_the_last_known_settings(tmp_path) -> None:
    with served() as (node, listener):
        with a_client(listener) as client:
            client.put("api/rate", b"5")
            assert client.settings("api", Limits, cache_file=tmp_path / "file").open().current == Limits(5)
        listener.stop()
        with a_client(listener, seed=2, timeout=0.5) as client:
            try:
                settings = client.settings("api", Limits, cache_file=tmp_path / "file", timeout=0.05).open()
                with pytest.raises(TimeoutError):
                    settings.changed(Limits(5), timeout=1)
                node.guarded(None, Op.PUT, [b"api/rate", b"7"])
            finally:
                listener.start()
            assert settings.changed(Limits(5), timeout=30) == Limits(7)
