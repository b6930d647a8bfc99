"""Commands that wait for a cluster still keep to a --dial-timeout that was given."""

import socket
import subprocess
import sys

import pytest


@pytest.mark.slow
def test_a_dial_timeout_ends_the_wait_for_an_absent_cluster():
    with socket.socket() as absent:
        absent.bind(("127.0.0.1", 0))
        flags = f"--endpoints=127.0.0.1:{absent.getsockname()[1]}", "--dial-timeout=200ms"
        done = subprocess.run(
            [sys.executable, "-m", "coord", "lock", "job", *flags], capture_output=True, timeout=60, check=False
        )
    assert done.returncode == 1
    assert b"no endpoint could be reached" in done.stderr
