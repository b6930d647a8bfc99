"""Claims and partitions in threads."""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from functools import partial

import pytest
import trio

from coord.errors import LockLost
from tests.client.recipes.blocking_rig import a_client, ended, in_thread, served, wait_until
from tests.uninterrupted import uninterrupted


def test_an_item_survives_a_loss_an_interrupt_and_an_error():
    with served() as (node, listener), a_client(listener) as client, client.session() as session:
        queue = client.queue("q")
        queue.put(b"a")
        with pytest.raises(LockLost), queue.claim(session) as item:
            client.delete(item.key)
        for error in (KeyboardInterrupt, KeyError):
            with suppress(error), queue.claim(session, attempts=2):
                raise error
        with client.queue("q/set-aside").claim(session, wait=0) as item:
            assert (item.value, item.attempt) == (b"a", 1)
        assert node.rig.keys() == [b"q~coord-queue"]
        with pytest.raises(TypeError, match="must be a regular function"):
            session.once("job", trio.sleep, id="a")


@pytest.mark.parametrize("work", [lambda _: trio.Event().wait(), lambda _: (yield)], ids=["coroutine", "generator"])
def test_work_that_has_not_run_is_no_success(work):
    with served() as (_, listener), a_client(listener) as client, client.session() as session:
        with pytest.raises(TypeError, match="must be a regular function"):
            session.once("job", work, id="a")
        assert session.once("job", repr, id="a")
        with pytest.raises(TypeError, match="must be a regular function"):
            session.partitions("g", ["a"], work)


@pytest.mark.slow
def test_a_name_moves_only_after_its_thread_has_returned():
    owners = {}

    def work(number, partition):
        assert partition.name not in owners
        owners[partition.name] = number
        partition.lost.wait()
        time.sleep(0.2)
        del owners[partition.name]
        partition.check()

    def work_and_fail(partition):
        assert partition.name not in owners
        raise KeyError

    with served() as (_, listener), a_client(listener) as client, client.session() as one, client.session() as other:
        thread, raised = in_thread(lambda: one.partitions("g", ["a", "b"], partial(work, 1)))
        wait_until(lambda: len(owners) == 2)
        with pytest.raises(KeyError):
            other.partitions("g", ["a", "b"], work_and_fail)
        wait_until(lambda: len(owners) == 2)
        one.close()
        ended(thread)
        assert (raised, owners) == ([], {})


def test_another_thread_hands_an_item_back_and_an_operator_puts_it_back():
    with served() as (_, listener), a_client(listener) as client, client.session() as session:
        queue = client.queue("q")
        queue.put(b"a")
        with queue.claim(session, attempts=1) as item:
            thread = threading.Thread(target=item.hand_back)
            thread.start()
            thread.join()
            assert item.lost.is_set()
        with suppress(KeyError), queue.claim(session, attempts=1, wait=0):
            raise KeyError(7)
        assert [(one.value, one.attempts, one.error) for one in queue.list_set_aside()] == [(b"a", 1, "KeyError: 7")]
        assert (queue.put_back(), queue.get(timeout=5)) == (1, b"a")


def test_a_claim_learns_that_its_key_was_put_without_its_lease():
    with served() as (_, listener), a_client(listener) as client, client.session() as session:
        queue = client.queue("q")
        queue.put(b"a")
        with pytest.raises(LockLost, match="without its lease"), queue.claim(session) as item, uninterrupted():  # noqa: PT012
            client.put(item.key, b"by hand")
            assert item.lost.wait(5)
        with queue.claim(session, wait=5) as item:
            assert item.value == b"a"
