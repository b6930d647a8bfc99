"""Programs of the last release and of today's share a queue, jobs and partitions, as in a rolling deploy."""

import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

import coord
from bench.launcher import until
from tests.dates import distant_month
from tests.integration.releases import TODAY
from tests.integration.upgrades.worker_program import SHARDS

pytestmark = pytest.mark.slow
PROGRAM = Path(__file__).with_name("worker_program.py")
TIMEOUT_S = 60.0
ZONE = "CET-1CEST,M3.5.0,M10.5.0/3"
DYING_WORKER = """
import os, sys, coord

with coord.connect_sync(sys.argv[1], timeout=60) as client, client.session(600) as session:
    with client.queue("q").claim(session) as item:
        print(item.attempt, session.lease, flush=True)
        os._exit(0)
"""


def test_each_piece_of_work_is_done_once_by_programs_of_two_releases(node, last):
    names = {last.name, TODAY.name}
    node.start()

    def values(prefix):
        return {kv.key.decode().removeprefix(prefix): kv.value.decode() for kv in client.range(prefix, prefix=True)}

    def notes(prefix):
        """Return what was worked on, and by whom."""
        return [key.split()[:2] for key in values(prefix)]

    def have_mixed():
        pairs = {(item.partition(":")[0], worker) for item, worker in notes("done/")}
        callers = {caller for run, caller in notes("ran/") if run.isdigit()}
        return len(pairs) == 4 and callers == names and Counter(values("owns/").values()) == dict.fromkeys(names, 3)

    with coord.connect_sync(node.endpoint, timeout=TIMEOUT_S) as client, TODAY.living(node.endpoint, PROGRAM):
        with last.living(node.endpoint, PROGRAM):
            until(have_mixed, TIMEOUT_S, "that both releases have worked for each other")
            client.put("stop", b"")
            until(lambda: values("produced/").keys() == names, TIMEOUT_S, "the last items")
            until(lambda: not any(values("orders/").values()), TIMEOUT_S, "an empty queue")
        taken_over = dict.fromkeys(SHARDS, TODAY.name)
        until(lambda: values("owns/") == taken_over, TIMEOUT_S, "that the new release has all partitions")
        put = [f"{name}:{number}" for name, count in values("produced/").items() for number in range(int(count))]
        assert sorted(item for item, _ in notes("done/")) == sorted(put)
        attempts = {(key.split()[0].endswith("0"), attempt) for key, attempt in values("done/").items()}
        assert attempts == {(False, "1"), (True, "2")}
        # The older program is cancelled at its end. If that interrupts a periodic run, which does not ask for
        # `at_most_once`, today's program rightly runs it again.
        runs = sorted((key.split() for key in values("ran/")), key=lambda run: int(run[2]))
        final = [run for run in runs if run[1] == last.name][-1]
        assert set(Counter(run[0] for run in runs if run != final or run[0].isdigit()).values()) == {1}


def test_an_earlier_worker_takes_an_item_that_has_outlasted_a_stop(node, last):
    node.start()
    attempts = []

    def supervise():
        def work(item):
            attempts.append(item.attempt)
            if item.attempt == 1:
                raise OSError
            supervisor.stop()
            item.lost.wait()

        supervisor = client.supervisor(ttl=60, grace=0.01)
        supervisor.queue("q", work, retry_delays=[0])
        supervisor.run()

    with coord.connect_sync(node.endpoint, timeout=TIMEOUT_S) as client:
        client.queue("q").put(b"a")
        supervise()
        until(lambda: any(b'"overruns":1' in kv.value for kv in client.range("q/", prefix=True)), TIMEOUT_S)
        command = [*last.wrapper, sys.executable, "-c", DYING_WORKER, node.endpoint]
        attempt, lease = map(int, subprocess.check_output(command, timeout=TIMEOUT_S).split())
        client.lease_revoke(lease)
        supervise()
    assert (attempt, attempts) == (2, [1, 2, 3])


@pytest.mark.nightly
def test_callers_of_two_releases_agree_on_a_period(node, last):
    node.start()
    month = distant_month()
    flag = f"--cron=0 0 15 {month} *"

    def call(caller, name, *flags):
        line = [sys.executable, "-m", "coord", "once", name, f"--endpoints={node.endpoint}", "--ttl=60", *flags]
        command = [*caller.wrapper, "env", f"TZ={ZONE}", *line, "--", "echo", "ran"]
        return subprocess.run(command, capture_output=True, check=True, timeout=TIMEOUT_S).stdout == b"ran\n"

    assert [call(last, "a", flag), call(TODAY, "a", flag)] == [True, False]
    assert [call(TODAY, "b", flag, f"--timezone={ZONE}"), call(last, "b", flag)] == [True, False]
    assert not call(TODAY, "a", f"--cron=0 1 15 {month} *")
