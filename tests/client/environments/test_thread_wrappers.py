"""S27: threads and pools inherit blocks beside the libraries that wrap or replace them too."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.cli.runners import node

pytestmark = pytest.mark.slow
PROGRAM = Path(__file__).with_name("wrapped_program.py")


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with node(tmp_path_factory.mktemp("wrappers") / "node") as server:
        yield server.endpoint


@pytest.mark.nightly_but(4)
@pytest.mark.parametrize("order", ["{} first_block", "first_block {}"], ids=["before", "after"])
@pytest.mark.parametrize("library", ["sentry", "opentelemetry", "gevent", "eventlet"])
def test_work_is_fenced_and_traced_in_either_order(endpoint, library, order):
    command = [sys.executable, "-W", "ignore", PROGRAM, endpoint, *order.format(library).split()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
