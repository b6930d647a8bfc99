"""A local copy of a prefix, in both clients."""

import os
import random
import weakref
from collections import OrderedDict
from types import SimpleNamespace

import pytest
import trio

import coord
from coord import ViewChange, op
from coord.client.recipes.cache.contents import CacheState
from coord.client.recipes.view import PrefixCopy, PrefixView, Unread
from coord.errors import ClientClosed
from simulators.nodes.scenarios import play
from tests.client.recipes.blocking_rig import a_client, ended, in_thread, served, wait_until


def apply(copy, change):
    assert copy.get(change.key) == change.old != change.new
    if change.new is None:
        del copy[change.key]
    else:
        copy[change.key] = change.new


@pytest.mark.parametrize(("count_max", "bytes_max"), [(3, 10**6), (10**6, 9)])
def test_a_slow_reader_gets_changes_merged_by_key_in_bounded_memory(count_max, bytes_max, monkeypatch):
    monkeypatch.setattr("coord.client.recipes.view._QUEUED_MAX", count_max)
    monkeypatch.setattr("coord.client.recipes.view._QUEUED_BYTES_MAX", bytes_max)
    randomness = random.Random(1)
    truth = {b"a": b"1"}
    copy = {}
    unread = Unread(dict(truth))
    for _ in range(2000):
        key = randomness.choice((b"a", b"b", b"c"))
        if (new := randomness.choice((None, b"1", b"2"))) != truth.get(key):
            unread.add(change := ViewChange(key, truth.get(key), new))
            apply(truth, change)
        if randomness.random() < 0.03:
            taken = []
            while unread:
                taken.append(unread.take())
            assert len(taken) <= 9
            for change in taken:
                apply(copy, change)
            assert (copy, bool(unread)) == (truth, False)
        elif unread and randomness.random() < 0.2:
            apply(copy, unread.take())
    list(iter(unread.take, None))
    came_and_went = [ViewChange(b"d", None, b"1"), ViewChange(b"d", b"1", None)]
    for change in came_and_went:
        unread.add(change)
    assert list(iter(unread.take, None)) == came_and_went


def test_a_view_follows_its_prefix_through_an_outage_and_a_compaction():
    async def scenario(cluster):
        await cluster.leader()
        async with cluster.client("app", namespace="team/") as client, cluster.client("other") as other:
            await other.put_many({"team/a": b"1", "team/b": b"", "outside": b"1"})
            async with other.view("team/") as of_team:
                assert list(of_team) == [b"team/a", b"team/b"]
            view = client.view("")
            with pytest.raises(TypeError, match="async with client"):
                len(view)
            async with view:
                with pytest.raises(ValueError, match="only once"):
                    await view.__aenter__()
                assert (view, view["a"], view[b"b"], view.get("c", 7)) == ({b"a": b"1", b"b": b""}, b"1", b"", 7)
                assert ("b" in view, "c" in view, len(view), view.is_stale) == (True, False, 2, False)
                stream = view.changes()
                await other.put("team/a", b"2")
                await other.put("team/a", b"2")
                await other.delete("team/a")
                await cluster.advance(0.5)
                expected = [(b"a", None, b"1"), (b"b", None, b""), (b"a", b"1", b"2"), (b"a", b"2", None)]
                assert [await anext(stream) for _ in expected] == expected
                assert (len(view), view.revision) == (1, other.revision)
                with trio.move_on_after(1) as waited:
                    await anext(stream)
                assert waited.cancelled_caught

                cluster.partition(["app"], ["n1", "other"])
                await cluster.advance(20)
                await other.put("team/c", b"3")
                await other.delete("team/b")
                await other.compact(await other.put("outside", b"2"))
                assert (view.is_stale, list(view.items())) == (True, [(b"b", b"")])
                cluster.heal()
                assert [await anext(stream) for _ in range(2)] == [(b"b", b"", None), (b"c", None, b"3")]
                await cluster.advance(1)
                assert (view.is_stale, list(view), list(view.values())) == (False, [b"c"], [b"3"])
            assert (view.is_stale, view) == (True, {b"c": b"3"})
            with pytest.raises(ClientClosed):
                await anext(stream)

    play(scenario, size=1, founds_newest=True)


def test_events_that_arrive_together_stay_apart_and_wait_until_the_cache_is_live():
    def event(value):
        kind = coord.EventType.PUT if value else coord.EventType.DELETE
        return SimpleNamespace(type=kind, kv=SimpleNamespace(key=b"k", value=value))

    cache = CacheState()
    view = PrefixCopy("")
    view.follow(SimpleNamespace(state=cache, is_live=True))
    unread = view.new_reader()
    cache.apply(
        [SimpleNamespace(revision=revision, events=[event(value)]) for revision, value in ((2, b"1"), (3, b""))]
    )
    assert not view.follow(SimpleNamespace(state=cache, is_live=False))
    assert view.follow(SimpleNamespace(state=cache, is_live=True))
    assert list(iter(unread.take, None)) == [(b"k", None, b"1"), (b"k", b"1", None)]


def test_a_blocking_view_yields_changes_until_it_is_left():
    with served() as (_, listener), a_client(listener) as client:
        client.put_many({"o": b"", "p/a": b"1", "q": b""})
        assert len(client.view("").open()) == 3
        with client.view("p/") as view:
            assert isinstance(view, coord.BlockingView)
            stream = view.changes(timeout=0.05)
            assert next(stream) == (b"p/a", None, b"1")
            with pytest.raises(TimeoutError, match="has not changed"):
                next(stream)
            revision = client.put("p/a", b"2")
            wait_until(lambda: view.revision == revision)
            assert (next(stream), view["p/a"], view.is_stale) == ((b"p/a", b"1", b"2"), b"2", False)
            del stream
            assert not view._local._readers
            waiting, raised = in_thread(lambda: list(view.changes()))
        ended(waiting)
        assert ([type(error) for error in raised], view.is_stale) == ([ClientClosed], True)
        assert len(client.discover("api").open()) == 0


def test_each_iteration_and_each_copy_sees_one_revision(monkeypatch):
    with served() as (_, listener), a_client(listener) as client, client.view("p/") as view:

        def write(*operations):
            revision = client.txn(then=operations).header.revision
            wait_until(lambda: view.revision == revision)

        write(op.put("p/a", b"1"), op.put("p/b", b"1"))
        items = iter(view.items())
        next(items)
        write(op.put("p/a", b"2"), op.put("p/b", b"2"))
        assert list(items) == [(b"p/b", b"1")]

        # The view changes after `dict` has asked for the keys, and before it looks them up.
        copy = PrefixView._copy
        with monkeypatch.context() as patch:
            patch.setattr(PrefixView, "_copy", lambda view: (copy(view), write(op.delete("p/b")))[0])
            assert dict(view) == {b"p/a": b"2", b"p/b": b"2"}
        (key,) = view.keys()
        write(op.put("p/a", b"3"))
        assert view[key] == b"3"
        with pytest.raises(KeyError):
            view["p/b"]


def test_a_view_iterates_in_the_order_of_its_keys():
    randomness = random.Random(1)
    view = PrefixView("", "")
    view._is_entered = True
    truth = {}
    for _ in range(200):
        written = [(b"%d" % randomness.randrange(12), randomness.choice((None, b"", b"1"))) for _ in range(2)]
        view._local._apply(written)
        truth |= written
        pairs = sorted(pair for pair in truth.items() if pair[1] is not None)
        assert list(view.items()) == list(dict(view).items()) == list(zip(view, view.values(), strict=True)) == pairs
        assert view._local._order == list(view.keys())


def test_the_keys_of_a_blocking_view_are_an_ordered_set():
    with served() as (_, listener), a_client(listener) as client, client.view("p/") as view:
        assert dict(view) == {}
        for key in ("p/b", "p/a"):
            client.put(key, b"")
        view.refresh()
        keys = view.keys()
        assert (list(keys), list(reversed(keys)), len(keys)) == ([b"p/a", b"p/b"], [b"p/b", b"p/a"], 2)
        assert keys == {b"p/a", b"p/b"} == dict(view).keys() == keys
        assert (keys - {b"p/a"}, repr(keys)) == ({b"p/b"}, "dict_keys([b'p/a', b'p/b'])")


@pytest.mark.parametrize(
    "use", [dict, OrderedDict, lambda view: {**view}, lambda view: view.keys(), lambda view: list(view.keys())]
)
def test_a_thread_keeps_no_copy_that_it_is_done_with(use, monkeypatch):
    class Copy(dict):
        pass

    def tracked(view):
        made.append(weakref.ref(result := Copy(copy(view))))
        return result

    made = []
    copy = PrefixView._copy
    monkeypatch.setattr(PrefixView, "_copy", tracked)
    with served() as (_, listener), a_client(listener) as client:
        client.put_many({"p/a": b"", "p/b": b""})
        with client.view("p/") as view:
            assert len(use(view)) == 2
            assert [one() for one in made] == [None]


def test_the_first_read_of_a_forked_process_is_current():
    with served() as (_, listener), a_client(listener) as client:
        view = client.view("p/").open()
        stream = view.changes(timeout=5)
        read, write = os.pipe()
        if not (child := os.fork()):
            try:
                os.read(read, 1)
                os._exit(0 if view.get("p/a") == b"1" and not view.is_stale and next(stream).new == b"1" else 1)
            finally:
                os._exit(2)
        client.put("p/a", b"1")
        os.write(write, b"x")
        assert os.waitpid(child, 0)[1] == 0
        os.close(read)
        os.close(write)
