"""The real node that tests of users share."""

from __future__ import annotations

import socket
import subprocess
import sys
import time

import pytest

pytestmark = pytest.mark.slow

GONE_WITHIN_S = 60.0
TESTS = """
import time
from coord.testing.local_node import local_node

with local_node() as endpoint:
    print(endpoint, flush=True)
    time.sleep(600)
"""


def test_a_test_finds_no_key_and_no_lease_of_the_one_before(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makepyfile("""
        import coord

        def test_first(coord_endpoints):
            with coord.connect_sync(coord_endpoints) as client:
                client.put("k", b"v", lease=client.lease_grant(600).id)

        def test_second(coord_endpoints):
            with coord.connect_sync(coord_endpoints) as client:
                assert client.range_response("", prefix=True).count == 0
                assert client.leases() == []
                assert client.revision > 1, "it is another node, and the test shows nothing"
    """)
    pytester.runpytest_inprocess("-p", "coord.testing.pytest_plugin").assert_outcomes(passed=2)


def test_the_node_ends_when_its_tests_are_killed() -> None:
    with subprocess.Popen([sys.executable, "-c", TESTS], stdout=subprocess.PIPE, text=True) as tests:
        assert tests.stdout is not None
        host, port = tests.stdout.readline().strip().split(":")
        tests.kill()
    give_up = time.monotonic() + GONE_WITHIN_S
    while True:
        with socket.socket() as caller:
            if caller.connect_ex((host, int(port))):
                return
        assert time.monotonic() < give_up
        time.sleep(0.05)


def test_the_developers_variables_reach_only_tests_without_a_node(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("PROFILE", "NAMESPACE", "ENDPOINTS", "USER"):
        monkeypatch.setenv(f"COORD_{name}", "mine")
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makepyfile("""
        import os, coord, pytest

        @pytest.fixture(scope="session")
        def shared(coord_node):
            with coord.connect_sync(coord_node) as client:
                yield client

        def test_with(shared, coord_endpoints):
            with coord.connect_sync() as client:
                client.put("k", b"")
                assert shared.get("k") and not client.namespace

        def test_without():
            assert os.environ["COORD_PROFILE"] == os.environ["COORD_ENDPOINTS"] == "mine"
            os.environ["COORD_USER"] = "of the tests"

        def test_with_again(coord_node):
            assert os.environ["COORD_USER"] == "of the tests"
    """)
    pytester.runpytest_inprocess("-p", "coord.testing.pytest_plugin").assert_outcomes(passed=3)
