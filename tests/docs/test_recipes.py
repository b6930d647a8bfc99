"""The manual's recipes for reservations, expiries, time limits and children keep their word, also through an outage."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from types import SimpleNamespace

import pytest

import coord
from tests.docs.test_examples import CONNECTS, examples
from tests.integration.cluster import NodeProcess

pytestmark = pytest.mark.slow
WAIT_S = 30


def program(page, mark):
    (code,) = (code for _, code in examples("python", f"docs/{page}") if mark in code)
    return code


def function(page, name, **names):
    """Return a function of the manual. `names` replace globals, such as the `print` that stands for the work."""
    exec(CONNECTS.split(program(page, f"def {name}("))[0], names)
    return names[name]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with NodeProcess(tmp_path_factory.mktemp("recipes")) as node:
        yield node


@pytest.fixture
def client(node):
    with coord.connect_sync(node.endpoint, timeout=WAIT_S) as client:
        client.delete("", prefix=True)
        yield client


@contextmanager
def outage(node):
    node.kill()
    try:
        yield
    finally:
        node.start()


# -- from a request to a worker


def reserve(client):
    return function("locks.md", "reserve")(client, "export")


def take_over(client, ticket, work=lambda: None):
    """Run the worker, and return what it has printed."""
    printed = []

    def on_print(line):
        printed.append(line)
        if line == "exporting":
            work()

    function("locks.md", "take_over", print=on_print)(client, "export", ticket)
    return printed


def test_a_reservation_lasts_through_an_outage_until_the_work_is_saved(node, client):
    def work():
        with outage(node):
            pass
        assert reserve(client) is None
        assert take_over(client, ticket) == ["skipped"]

    ticket = reserve(client)
    assert reserve(client) is None
    with coord.connect_sync(node.endpoint, timeout=WAIT_S) as other:
        # On a busy machine, a restart can take longer than the default TTL.
        worker = SimpleNamespace(session=partial(other.session, ttl=60), txn=other.txn)
        assert take_over(worker, ticket, work) == ["exporting"]
    assert client.get("last-export").value == b"done"
    assert reserve(client)


def test_a_task_that_is_retried_after_a_failure_is_skipped(client):
    ticket = reserve(client)
    with pytest.raises(ZeroDivisionError):
        take_over(client, ticket, lambda: 1 / 0)
    assert take_over(client, ticket) == ["skipped"]
    assert client.get("last-export") is None


def test_a_late_task_is_skipped_and_leaves_the_next_reservation_alone(client):
    late = reserve(client)
    client.lease_revoke(client.get("export").lease)
    ticket = reserve(client)
    assert take_over(client, late) == ["skipped"]
    assert take_over(client, ticket) == ["exporting"]


def test_a_worker_that_has_lost_its_session_overlaps_with_the_next_and_raises(client):
    def overlap():
        client.lease_revoke(client.get("export").lease)
        assert take_over(client, reserve(client)) == ["exporting"]

    with pytest.raises(RuntimeError, match="lost the reservation"):
        take_over(client, reserve(client), overlap)
    assert client.get("last-export").version == 1


def test_a_reservation_keeps_its_lease_after_the_work(client):
    ticket = reserve(client)
    lease = client.get("export").lease
    take_over(client, ticket)
    assert client.get("export") is None
    left = client.lease_time_to_live(lease)
    assert 0 < left.ttl_s <= left.granted_ttl_s == 600


# -- an expiry or a delete


def next_delete(watch):
    """Return the key and the revision of the next delete."""
    while (batch := watch.next(timeout=WAIT_S)).events[0].type is not coord.EventType.DELETE:
        pass
    return batch.events[0].kv.key, batch.revision


@pytest.mark.nightly
def test_a_watcher_tells_the_causes_apart_after_an_outage(node, client):
    cause_of_delete = function("troubleshooting.md", "cause_of_delete")
    with client.watch("visitor") as watch:
        client.put("visitor", b"", ttl=2)
        with (
            outage(node),
            coord.connect_sync(node.endpoint, timeout=0.1) as hasty,
            pytest.raises(coord.ConnectionFailed),
        ):
            cause_of_delete(hasty, b"visitor", 1)
        deletes = [next_delete(watch)]
        client.put("visitor", b"")
        client.delete("visitor")
        with client.session() as session:
            client.put("visitor", b"", lease=session.lease)
        client.put("visitor", b"back")
        deletes += [next_delete(watch), next_delete(watch)]
    assert [cause_of_delete(client, *delete) for delete in deletes] == ["expiry", "write", "revoke"]


@pytest.mark.parametrize("later_key", ["visitor", "other"])
def test_the_cause_is_unknown_after_a_compaction(client, later_key):
    client.put("visitor", b"")
    client.delete("visitor")
    revision = client.history("visitor").versions[0].revision
    client.put(later_key, b"")
    client.compact(revision + 1, physical=True)
    assert function("troubleshooting.md", "cause_of_delete")(client, b"visitor", revision) == "unknown"


# -- a holder that hangs


def hold(client, work):
    """Run the program with the time limit. `work` gets a function that lets the time run out."""
    timers = []

    def a_timer(limit_s, release):
        timers.append(threading.Timer(limit_s, release))
        return timers[0]

    def run_out():
        assert timers[0].is_alive()
        with ThreadPoolExecutor(1) as pool:
            pool.submit(timers[0].function).result()

    # The test's client stays open, so that closing it does not release the lock.
    _, _, body = program("migrate.md", "threading.Timer(").partition("with coord.connect_sync() as client:")
    names = {"client": client, "threading": SimpleNamespace(Timer=a_timer), "print": lambda _: work(run_out)}
    try:
        exec(f"if True:{body}", names)
    finally:
        is_cancelled = timers[0].finished.is_set()
        timers[0].cancel()
        assert is_cancelled


def write_next(client):
    with client.lock("report", wait=WAIT_S) as lock:
        client.put("report-state", b"next", fence=lock)


def test_the_time_limit_admits_another_thread_and_refuses_the_late_write(client):
    def hang(run_out):
        with ThreadPoolExecutor(1) as pool:
            waiter = pool.submit(write_next, client)
            run_out()
            waiter.result()

    with pytest.raises(coord.LockLost):
        hold(client, hang)
    assert client.get("report-state").value == b"next"


@pytest.mark.nightly
def test_a_time_limit_that_ends_during_an_outage_frees_the_lock_afterwards(node, client):
    def hang(run_out):
        with ThreadPoolExecutor(1) as pool, outage(node):
            released = pool.submit(run_out)
        released.result()
        with coord.connect_sync(node.endpoint, timeout=WAIT_S) as other:
            write_next(other)

    with pytest.raises(coord.LockLost):
        hold(client, hang)
    assert client.get("report-state").value == b"next"


def test_work_that_ends_or_fails_in_time_frees_the_lock(client):
    hold(client, lambda _: None)
    assert client.get("report-state").value == b"done"
    with pytest.raises(ZeroDivisionError):
        hold(client, lambda _: 1 / 0)
    assert client.holder("report") is None


# -- kazoo's children


def test_each_child_is_listed_once_across_pages_and_an_outage(node, client):
    def key_list(prefix, start):
        if start and node.lives == lives:
            with outage(node):
                pass
        return client.key_list(prefix, start=start)

    lives = node.lives
    names = [f"{number:03}" for number in range(120)]
    for key in ("app/{}", "app/{}/below/deep"):
        client.put_many({key.format(name): b"" for name in names})
    client.put_many({"app/": b"", "app/folder/key": b"", "apple": b""})
    get_children = function("migrate.md", "get_children")
    assert get_children(SimpleNamespace(key_list=key_list), b"app/") == [*names, "folder"]
    assert node.lives == lives + 1
    assert get_children(client, b"nothing/") == []
