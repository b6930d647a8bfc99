"""A node with names to complete."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

import coord
from tests.cli import runners


@pytest.fixture(scope="package")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[runners.Server]:
    with runners.node(tmp_path_factory.mktemp("node") / "n") as server, coord.connect_sync(server.endpoint) as client:
        for key in ("app/db/host", "app/db/port", "app/name", "team/own", "--endpoints=x", "bad/a\nb", b"bad/\xff"):
            client.put(key, b"")
        yield server
