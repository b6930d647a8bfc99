"""Lets tests import the modules of `bench/`, which is not a package, and load a node.

This folder has no `__init__.py`: pytest would name it `bench`, which hides `bench.launcher`.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Iterator
from types import ModuleType

import pytest

from tests.bench.programs import BENCH


@pytest.fixture
def module(monkeypatch: pytest.MonkeyPatch) -> Callable[[str], ModuleType]:
    monkeypatch.syspath_prepend(BENCH)
    return importlib.import_module


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    """The endpoint of a running node."""
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(str(BENCH))
        from harness.cluster import running

        with running(1) as cluster:
            yield cluster.endpoints
