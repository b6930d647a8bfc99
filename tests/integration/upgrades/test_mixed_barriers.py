"""Programs of the last release and of today's share a double barrier and a semaphore, as in a rolling deploy."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

import coord
from bench.launcher import until

pytestmark = pytest.mark.slow
TIMEOUT_S = 60.0
OLD_PROGRAM = """
import sys, coord

with coord.connect_sync(sys.argv[1], timeout=60) as client, client.session(600) as session:
    for line in sys.stdin:
        try:
            with session.semaphore("pool", 5, wait=0) if line == "pool\\n" else session.double_barrier("step", 3):
                if line == "fails\\n":
                    raise ZeroDivisionError
            print("passed", flush=True)
        except (ZeroDivisionError, coord.CoordError) as error:
            print(type(error).__name__, flush=True)
"""


@contextmanager
def old_program(last, node):
    command = [*last.wrapper, sys.executable, "-c", OLD_PROGRAM, node.endpoint]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1) as process:

        def ask(what):
            process.stdin.write(f"{what}\n")
            return process.stdout.readline().strip()

        try:
            yield ask
        finally:
            process.kill()


def test_programs_of_two_releases_share_a_double_barrier_and_a_semaphore(node, last):
    node.start()

    def new_party(fate):
        try:
            with client.session(600) as session, session.double_barrier("step", 3):
                if fate == "fails":
                    raise ZeroDivisionError
                if fate == "dies":
                    client.lease_revoke(session.lease)
        except (ZeroDivisionError, coord.CoordError) as error:
            return type(error).__name__
        return "passed"

    def key_count():
        return len(list(client.range("step/", prefix=True)))

    with (
        ThreadPoolExecutor(3) as pool,
        coord.connect_sync(node.endpoint, timeout=TIMEOUT_S) as client,
        old_program(last, node) as old_party,
    ):
        client.set_cluster_version()
        for old, new, expected in [
            ("finishes", "finishes", ["passed", "passed", "passed"]),
            ("fails", "finishes", ["ZeroDivisionError", "BarrierBroken", "BarrierBroken"]),
            ("finishes", "fails", ["BarrierBroken", "ZeroDivisionError", "BarrierBroken"]),
            ("finishes", "dies", ["BarrierBroken", "SessionLost", "BarrierBroken"]),
        ]:
            parties = [(old_party, old), (new_party, new), (new_party, "finishes")]
            # The last to arrive begins the round, so each release does that for the other.
            for order in (0, 1, 2), (2, 1, 0):
                ends = {}
                for place, number in enumerate(order):
                    until(lambda place=place: key_count() == place, TIMEOUT_S, "the arrival of the party before")
                    ends[number] = pool.submit(*parties[number])
                assert [ends[number].result(TIMEOUT_S) for number in range(3)] == expected
                assert key_count() == 0

        with client.session() as one, client.session() as other, one.semaphore("pool", 2):
            assert old_party("pool") == "passed"
            with other.semaphore("pool", 2):
                assert old_party("pool") == "LockTaken"
