"""Programs behind the real HAProxy get away from a member that is cut off."""

from __future__ import annotations

import pytest

from tests.bench.programs import run

pytestmark = [pytest.mark.dns, pytest.mark.slow, pytest.mark.limit(600)]


def test_no_policy_of_haproxy_loses_locks_or_writes() -> None:
    assert "| `leastconn` | 0 of " in run("balancer", "--check", "--rounds=1", "--programs=10").stdout
