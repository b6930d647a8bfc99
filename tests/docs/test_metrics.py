"""The programs that export a client's counters print them."""

from __future__ import annotations

import json
import sys

import pytest

from tests.docs.test_examples import Access, examples, run

pytestmark = pytest.mark.slow


def printed(library: str, access: Access) -> str:
    """Run the one program of the client's page that uses `library`."""
    (code,) = (code for _, code in examples("python", "docs/client.md") if f"from {library}" in code)
    ended = run([sys.executable, "-c", code], access)
    assert (ended.returncode, ended.stderr) == (0, "")
    return ended.stdout


def test_prometheus(access: Access) -> None:
    lines = printed("prometheus_client", access).splitlines()
    assert "coord_client_calls_total 1.0" in lines
    assert "coord_client_failures_total 0.0" in lines


def test_opentelemetry(access: Access) -> None:
    (resource,) = json.loads(printed("opentelemetry.metrics", access))["resource_metrics"]
    (scope,) = resource["scope_metrics"]
    numbers = {metric["name"]: metric["data"]["data_points"][0]["value"] for metric in scope["metrics"]}
    assert numbers["coord.client.calls"] == 1
    assert numbers["coord.client.failures"] == 0
