"""Runs the table against the real etcd, to check the expectations themselves. `make conformance` runs it."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.conformance.etcd import EtcdDriver, etcd_server
from tests.conformance.runner import run
from tests.conformance.table import ROWS
from tests.conformance.vocabulary import Row

pytestmark = pytest.mark.conformance


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdDriver]:
    with etcd_server(tmp_path_factory.mktemp("etcd")) as server:
        driver = EtcdDriver(server.client_port)
        yield driver
        driver.close()


@pytest.mark.parametrize("row", [row for row in ROWS if not row.fresh], ids=lambda row: row.name)
def test_row(row: Row, shared: EtcdDriver) -> None:
    run(row, shared, is_etcd=True)


@pytest.mark.parametrize("row", [row for row in ROWS if row.fresh], ids=lambda row: row.name)
def test_fresh_row(row: Row, tmp_path: Path) -> None:
    with etcd_server(tmp_path) as server:
        driver = EtcdDriver(server.client_port)
        try:
            run(row, driver, is_etcd=True)
        finally:
            driver.close()
