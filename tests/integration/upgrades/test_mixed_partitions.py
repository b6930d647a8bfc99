"""Workers of the last release and of today's share a pool of partitions, as in a rolling deploy."""

import signal
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack

import pytest

from bench.launcher import until
from tests.integration.releases import TODAY

pytestmark = pytest.mark.slow
TIMEOUT_S = 60.0
WORKER = """
import pathlib, signal, sys, coord

signal.signal(signal.SIGINT, signal.default_int_handler)

def work(partition):
    # If another worker is still at this partition, the file exists, and this worker ends with an error.
    mark = pathlib.Path(sys.argv[2], partition.name)
    mark.touch(exist_ok=False)
    (own := mark.with_suffix(f".{sys.argv[3]}")).touch()
    partition.lost.wait()
    own.unlink()
    mark.unlink()

with coord.connect_sync(sys.argv[1], timeout=60) as client, client.session(600) as session:
    session.partitions("pool", map(str, range(int(sys.argv[4]))), work)
"""


def test_workers_of_two_releases_share_a_pool(node, last, tmp_path):
    (marks := tmp_path / "marks").mkdir()
    node.start()
    with ExitStack() as stack:

        def start(release, name, names):
            command = [*release.wrapper, sys.executable, "-c", WORKER, node.endpoint, marks, name, str(names)]
            process = stack.enter_context(subprocess.Popen(command))
            stack.callback(process.kill)
            return process

        def await_shares(**shares):
            def are_reached():
                return Counter(mark.suffix[1:] for mark in marks.iterdir() if mark.suffix) == shares

            until(are_reached, TIMEOUT_S, f"the shares {shares}")

        old = start(last, "old", 12)
        await_shares(old=12)
        new = start(TODAY, "new", 12)
        await_shares(old=6, new=6)
        start(last, "longer", 15)
        await_shares(old=5, new=5, longer=5)
        old.send_signal(signal.SIGINT)
        await_shares(new=8, longer=7)
        new.send_signal(signal.SIGINT)
        await_shares(longer=15)
