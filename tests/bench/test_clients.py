"""Each Python client runs each load, and the comparison checks their ratios."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest

from tests.bench.programs import run


@pytest.fixture
def clients(module: Callable[[str], ModuleType]) -> ModuleType:
    return module("clients")


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.parametrize("client", ["trio", "asyncio", "uvloop", "threads", "aetcd", "etcd3"])
def test_every_client_runs_every_load(endpoint: str, client: str) -> None:
    """coord also speaks etcd's protocol, so the clients of etcd need no etcd here."""
    for mode, callers in (("put", 5), ("get", 5), ("lock", 1)):
        sizes = [f"--clients={callers}", "--seconds=0.1", "--keys=50", "--value-bytes=7"]
        output = run("clientload", f"--client={client}", f"--endpoints={endpoint}", f"--mode={mode}", *sizes).stdout
        report = json.loads(output)
        assert report["operations"] >= callers
        assert report["cpu_s"] > 0
        assert 0 < report["p50_ms"] <= report["p99_ms"]


class Redis:
    """Stands in for redis-py's client, and records its calls."""

    def __init__(self, asked: list[tuple[Any, ...]]) -> None:
        self.asked = asked

    async def __aenter__(self) -> Redis:
        return self

    async def __aexit__(self, *_: object) -> None: ...

    async def set(self, key: bytes, value: bytes) -> None:
        self.asked.append(("set", key, value))

    async def get(self, key: bytes) -> None:
        self.asked.append(("get", key))

    @asynccontextmanager
    async def lock(self, name: str, ttl_s: float) -> AsyncIterator[None]:
        self.asked.append(("lock", name))
        yield


@pytest.mark.nightly
@pytest.mark.slow
def test_redis_is_asked_for_the_keys_that_it_was_filled_with(
    module: Callable[[str], ModuleType], monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: list[tuple[Any, ...]] = []
    pools: list[dict[str, object]] = []
    library = SimpleNamespace(
        BlockingConnectionPool=lambda **options: pools.append(options),
        Redis=SimpleNamespace(from_pool=lambda _: Redis(asked)),
    )
    monkeypatch.setitem(sys.modules, "redis", SimpleNamespace(asyncio=library))
    monkeypatch.setitem(sys.modules, "redis.asyncio", library)
    wanted = {"endpoints": "a:1", "conns": 7, "clients": 2, "keys": 1, "value_bytes": 3, "seconds": 0.01}
    for mode in ("put", "get", "lock"):
        module("loads.clientload").CLIENTS["redis"](argparse.Namespace(mode=mode, together=False, **wanted))
    assert set(asked) == {("set", b"key:000000000000", bytes(3)), ("get", b"key:000000000000"), ("lock", "bench/lock")}
    assert [(pool["host"], pool["port"], pool["max_connections"]) for pool in pools] == [("a", 1, 7)] * 3


def result(clients: ModuleType, row: str, **rates: list[float]) -> Any:
    reports = {
        name: [{"ops_per_s": rate, "p50_ms": 1.0, "p99_ms": 2.0, "cpu_s": 0.5, "operations": 1000} for rate in some]
        for name, some in rates.items()
    }
    return clients.Result(next(one for one in clients.ROWS if one.name == row), reports)


def sides(clients: ModuleType, *names: str) -> list[Any]:
    return [next(side for side in clients.SIDES if side.name == name) for name in names]


@pytest.mark.parametrize(
    ("row", "other", "rates", "is_missed"),
    [
        ("put-1", "trio", [100.0, 89.0, 89.0], True),
        ("put-1", "trio", [10.0, 91.0, 91.0], False),
        ("lock", "trio", [89.0, 89.0, 89.0], True),
        ("get-1", "trio", [50.0, 50.0, 50.0], False),
        ("put-1", "aetcd", [50.0, 50.0, 50.0], False),
        ("put-1000", "trio", [50.0, 50.0, 50.0], False),
        ("put-1000", "aetcd", [290.0, 290.0, 400.0], True),
        ("get-1000", "redis", [310.0, 310.0, 100.0], False),
    ],
)
def test_a_speed_target_is_checked_by_the_median_ratio_to_the_other_client(
    clients: ModuleType, row: str, other: str, rates: list[float], is_missed: bool
) -> None:
    """The median of the rounds' ratios decides."""
    one = result(clients, row, asyncio=rates, **{other: [100.0, 100.0, 100.0]})
    assert bool(list(clients.missed([one], sides(clients, "asyncio", other)))) is is_missed


@pytest.mark.nightly
@pytest.mark.slow
def test_a_whole_comparison_prints_tables_for_the_docs(
    clients: ModuleType, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The servers are real. Their data may be in memory here, because no speed is checked."""
    monkeypatch.setattr(clients.sides, "no_disk", lambda _: "")
    monkeypatch.setattr(clients, "missed", lambda *_: ["too slow"])
    sizes = ["--rounds=1", "--seconds=0.1", "--keys=50", "--threads=5", "--check"]
    monkeypatch.setattr(sys, "argv", ["clients.py", "--sides=threads,asyncio", "--rows=put-1000,lock", *sizes])
    assert clients.main() == 1
    printed = capsys.readouterr().out
    lines = [[cell.strip() for cell in line.split("|")[1:-1]] for line in printed.splitlines() if line[:1] == "|"]
    assert lines[0] == ["coord with threads: times as fast as", "`put-1000`", "`lock`"]
    assert lines[2][0] == "coord on asyncio"
    assert [line[:2] for line in lines[5:]] == [
        [row, side] for row in ("`put-1000`", "`lock`") for side in ("coord with threads", "coord on asyncio")
    ]
    assert printed.endswith("too slow\n")


def test_a_client_that_is_not_installed_is_skipped_and_named(
    clients: ModuleType, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr(clients.importlib.util, "find_spec", lambda _: None)
    monkeypatch.setattr(sys, "argv", ["clients.py"])
    assert clients.main() == 2
    output = dict(line.split(" is not installed: ") for line in capsys.readouterr().err.splitlines())
    assert set(output) == {side.name for side in clients.SIDES}
    assert output["redis"] == f"apt-get install redis-server redis-tools; {sys.executable} -m pip install redis"
    assert output["uvloop"] == f"{sys.executable} -m pip install uvloop"
    assert "needs Go" in output["aetcd"]
    assert output["kazoo"].count("kazoo") == 1


def test_nothing_is_measured_without_a_client_that_was_asked_for(
    clients: ModuleType, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Otherwise `record.py` would put a table with missing rows into the manual."""
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr(clients.sides, "no_disk", lambda _: "it has gone on")
    monkeypatch.setattr(sys, "argv", ["clients.py", "--sides=asyncio,redis"])
    assert clients.main() == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith("redis is not installed: apt-get install")


@pytest.mark.parametrize(
    ("flags", "problem"),
    [
        (["--rows=put"], "unknown: put; there are put-1, "),
        (["--sides=aetcd,trio"], "must be one of coord's"),
        (["--rounds=0"], "are above 0"),
    ],
)
def test_bad_options_are_refused(
    clients: ModuleType,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    flags: list[str],
    problem: str,
) -> None:
    monkeypatch.setattr(sys, "argv", ["clients.py", *flags])
    with pytest.raises(SystemExit):
        clients.main()
    assert problem in capsys.readouterr().err
