"""Crowds of workers of the last release and of today's share one queue, by `get` and by `claim`."""

from contextlib import ExitStack
from pathlib import Path

import pytest

import coord
from bench.launcher import until
from tests.integration.releases import TODAY

pytestmark = pytest.mark.slow
PROGRAM = Path(__file__).with_name("queue_program.py")
TIMEOUT_S = 60.0


def test_each_item_goes_to_one_worker_of_either_release(node, last):
    node.start()
    put = []

    def notes():
        return [kv.key.decode().split("/")[1:3] for kv in client.range("done/", prefix=True)]

    def have_all_worked():
        # The backlog keeps busy workers racing, and the wait for its end makes them all idle again.
        for _ in range(20):
            put.append(str(len(put)))
            queue.put(put[-1].encode(), delay=0.01 * (len(put) % 5 == 0))
        until(lambda: len(notes()) >= len(put), TIMEOUT_S, "an empty queue")
        return len({worker for _, worker in notes()}) == 4

    with coord.connect_sync(node.endpoint, timeout=TIMEOUT_S) as client, ExitStack() as programs:
        queue = client.queue("q")
        for release in (last, TODAY):
            programs.enter_context(release.living(node.endpoint, PROGRAM))
        until(have_all_worked, TIMEOUT_S, "that both releases have taken items in both ways")
        assert sorted(item for item, _ in notes()) == sorted(put)
        until(lambda: all(b"/waiting/" in kv.key for kv in client.range("q/", prefix=True)), TIMEOUT_S)
