"""Runs the table against a real node, over its protocol."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.launcher import Server
from tests.conformance.node import NodeDriver
from tests.conformance.runner import run
from tests.conformance.table import ROWS
from tests.conformance.vocabulary import Row


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeDriver]:
    with Server(tmp_path_factory.mktemp("node"), "default") as server:
        driver = NodeDriver(server.client_port)
        yield driver
        driver.close()


@pytest.mark.parametrize("row", [row for row in ROWS if not row.fresh], ids=lambda row: row.name)
def test_row(row: Row, shared: NodeDriver) -> None:
    run(row, shared, is_etcd=False)


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.parametrize("row", [row for row in ROWS if row.fresh], ids=lambda row: row.name)
def test_fresh_row(row: Row, tmp_path: Path) -> None:
    tries = 3
    for number in range(1, tries + 1):
        with Server(tmp_path / f"try{number}", "default") as server:
            driver = NodeDriver(server.client_port)
            try:
                run(row, driver, is_etcd=False)
                return
            except AssertionError:
                # S16: the node checks its free space once a second, and may clear an alarm between two steps.
                if number == tries or "alarm.state.cleared" not in server.log_path.read_text():
                    raise
            finally:
                driver.close()
