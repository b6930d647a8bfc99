"""Settings that follow the keys below a name, in virtual time."""

from __future__ import annotations

import logging
from dataclasses import dataclass, make_dataclass

import pytest
import trio

from coord.client.client import Client
from coord.client.recipes.settings import Settings, is_typo
from coord.errors import ClientClosed, ConnectionFailed
from tests.client.fake_node import FakeNode
from tests.client.trio_fakes import a_client, a_network, run, run_until_idle

ONE = "n1:1"


@dataclass(frozen=True)
class Limits:
    rate: int = 100
    colour: str = "green"


def limits(client: Client) -> Settings[Limits]:
    return client.settings("api", Limits)


def watches(node: FakeNode) -> int:
    return sum(len(session.watches) for session in node.sessions)


def test_settings_follow_the_keys() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        node = network.nodes[ONE]
        node.put(b"api/rate", b"5")
        node.put(b"api2/rate", b"6")
        async with a_client(network) as client:
            async with limits(client) as settings:
                first = settings.current
                assert first == Limits(5)
                node.put(b"api/colour", b"7")  # text needs no quotes, whatever it looks like
                with trio.fail_after(1):
                    assert await settings.changed() == Limits(5, "7")
                    # The change came before this call, which still returns at once.
                    assert await settings.changed(first) is settings.current
                node.put(b"api/colour", b'"7"')
                node.put(b"api/of-a-later-release", b"x")
                node.delete(b"api/rate")
                with trio.fail_after(1):
                    assert await settings.changed() == Limits(100, "7")
            await run_until_idle()
            assert watches(node) == 0
            assert settings.current == Limits(100, "7")
            with pytest.raises(ClientClosed):
                await settings.changed()

    run(test)


def test_invalid_settings_change_nothing_and_are_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        node = network.nodes[ONE]
        async with a_client(network) as client, limits(client) as settings:
            node.put(b"api/rate", b"many")
            await run_until_idle()
            node.put(b"api/colour", b"red")
            await run_until_idle()
            assert settings.current == Limits()
            assert logged() == [
                "the new settings under api/ are invalid, so the previous values remain in use: "
                "rate: 'many' is not a valid int"
            ]
            node.put(b"api/rate", b"7")
            await run_until_idle()
            assert settings.current == Limits(7, "red")
            node.put(b"api/rate", b"many")
            await run_until_idle()
            assert settings.current == Limits(7, "red")
            assert len(logged()) == 2

    def logged() -> list[str]:
        return [one.getMessage() for one in caplog.records if one.levelno >= logging.WARNING]

    run(test)


def test_a_key_that_resembles_a_field_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        node = network.nodes[ONE]
        for name in (
            b"rate",
            b"rote",
            b"color",
            b"of_a_later_release",
            b"rate/a",
            b"colour_of_text",
            b"\xff",
            b"rate\n",
        ):
            node.put(b"api/" + name, b"5")
        async with a_client(network) as client, limits(client) as settings:
            assert len(caplog.messages) == 2
            for _ in range(2):
                node.put(b"api/RATE", b"6")
                await run_until_idle()
            assert settings.current == Limits(5)

    run(test)
    assert caplog.messages == [
        "the key api/color is ignored, because Limits has no such field: did you mean api/colour?",
        "the key api/rote is ignored, because Limits has no such field: did you mean api/rate?",
        "the key api/RATE is ignored, because Limits has no such field: did you mean api/rate?",
    ]


@pytest.mark.parametrize("name", ["pool_mx", "pool_maxx", "pool_mxa", "pool_nax", "ool_max", "POOL-MAX", "poolMax"])
def test_one_slip_of_the_finger_is_a_typo(name: str) -> None:
    assert is_typo(name, "pool_max")
    assert is_typo(name, "POOL_MAX")


@pytest.mark.parametrize(
    ("name", "field"),
    [
        ("pool_min", "pool_max"),
        ("max_download_bytes", "max_upload_bytes"),
        ("timeout_s", "timeout"),
        ("host2", "host1"),
        ("host2", "host"),
        ("live", "evil"),
        ("qps", "rps"),
        ("", "rate"),
    ],
)
def test_a_setting_of_another_class_or_release_is_no_typo(name: str, field: str) -> None:
    assert not is_typo(name, field)


def test_invalid_settings_at_the_start_are_an_error() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        node = network.nodes[ONE]
        node.put(b"api/rate", b"many")
        async with a_client(network) as client:
            with pytest.raises(
                ValueError, match=r"^the settings under the prefix api/ are invalid: rate: 'many' is not a valid int$"
            ):
                async with limits(client):
                    raise AssertionError
            await run_until_idle()
            assert watches(node) == 0

    run(test)


def test_settings_outlive_an_outage() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        node = network.nodes[ONE]
        async with a_client(network) as client, limits(client) as settings:
            await run_until_idle()
            network.cut(ONE)
            node.put(b"api/rate", b"7")
            # The watch cannot resume after a compaction, so all settings are read again.
            node.compact_revision = node.revision
            await trio.sleep(60)
            assert settings.current == Limits()
            network.down.clear()
            with trio.fail_after(30):
                assert await settings.changed() == Limits(7)

    run(test)


def test_settings_that_were_not_entered_say_how_to_enter_them() -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        async with a_client(network) as client:
            settings = limits(client)
            with pytest.raises(RuntimeError, match=r"write `async with client\.settings\(…\) as settings:`"):
                settings.current  # noqa: B018
            async with settings:
                with pytest.raises(ValueError, match="entered only once"):
                    await settings.__aenter__()
            network.cut(ONE)
            with pytest.raises(ConnectionFailed):
                await client.settings("api", Limits, timeout=1).__aenter__()

    run(test)


def test_settings_start_from_their_last_known_values_in_an_outage(tmp_path, caplog) -> None:
    file = tmp_path / "cache" / "limits.json"

    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        node = network.nodes[ONE]
        async with a_client(network) as client, client.settings("api", Limits, cache_file=file) as settings:
            assert file.stat().st_mode & 0o777 == 0o600
            for name, value in ((b"colour", b"r\xff"), (b"rate", b"5"), (b"rate", b"many")):
                node.put(b"api/" + name, value)
                await run_until_idle()
            last = settings.current
        network.cut(ONE)
        node.put(b"api/rate", b"7")
        began_at = trio.current_time()
        async with a_client(network, lazy=True) as client, client.settings("api", Limits, cache_file=file) as settings:
            assert trio.current_time() - began_at < 2.1
            await trio.sleep(60)
            assert settings.current == last == Limits(5, "r\\xff")
            network.down.clear()
            assert (await settings.changed()).rate == 7
        assert '"rate": "7"' in file.read_text()

    run(test)
    assert f"the settings under api/ were loaded from the cache file {file}, because " in caplog.text
    assert [one.name for one in file.parent.iterdir()] == [file.name]


def test_a_wrong_value_does_not_keep_a_program_with_a_file_from_starting(tmp_path) -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        async with a_client(network) as client:
            for value in (b"5", b"many"):
                await client.put("api/rate", value)
                async with client.settings("api", Limits, cache_file=tmp_path / "file") as settings:
                    assert settings.current == Limits(5)

    run(test)


@pytest.mark.parametrize(
    "text",
    [
        None,
        "",
        "[]",
        pytest.param("[" * 100_000, id="deep"),
        '{"prefix": "other/", "values": {}}',
        '{"prefix": "api/", "values": {"rate": 1}}',
    ],
)
def test_a_file_that_is_missing_or_wrong_gives_no_defaults_and_is_replaced(text, tmp_path) -> None:
    file = tmp_path / "file"
    if text is not None:
        file.write_text(text)

    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        network.cut(ONE)
        async with a_client(network, lazy=True) as client:
            with pytest.raises(ConnectionFailed, match=f"cannot be loaded from the cache file {file} either"):
                await client.settings("api", Limits, cache_file=file).__aenter__()
            network.down.clear()
            async with client.settings("api", Limits, cache_file=file, timeout=30):
                assert '"values": {}' in file.read_text()

    run(test)


def test_a_file_that_another_class_has_written_gives_no_defaults(tmp_path) -> None:
    older = make_dataclass("Older", [("colour", str, "green")])

    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        async with a_client(network) as client:
            await client.put("api/rate", b"5")
            await client.put("api/logs/today", b"no setting")
            async with client.settings("api", older, cache_file=tmp_path / "file"):
                assert "no setting" not in (tmp_path / "file").read_text()
        network.cut(ONE)
        async with (
            a_client(network, lazy=True) as client,
            client.settings("api", Limits, cache_file=tmp_path / "file") as settings,
        ):
            assert settings.current == Limits(5)

    run(test)


def test_settings_work_if_their_file_cannot_be_written(tmp_path, caplog) -> None:
    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, ONE)
        async with a_client(network) as client, client.settings("api", Limits, cache_file=tmp_path) as settings:
            await client.put("api/logs/today", b"5")
            await run_until_idle()
            assert settings.current == Limits()

    run(test)
    assert caplog.text.count(f"cannot save the settings under api/ to the cache file {tmp_path}") == 1
