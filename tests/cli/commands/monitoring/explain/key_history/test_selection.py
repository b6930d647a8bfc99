"""Which writes an answer shows, what it calls their keys, and what the search asks a node for."""

from unittest.mock import MagicMock, Mock, patch

import pytest
from attrs import evolve

from coord.cli.commands.monitoring.explain.key_history import live
from coord.cli.commands.monitoring.explain.key_history.ends import LOSSES_SHOWN, worth_telling
from coord.cli.commands.monitoring.explain.key_history.search import Found, Held, Search, Subject
from coord.cli.commands.monitoring.explain.key_history.sentences import Wording
from coord.client.admin import locks
from coord.errors import PermissionDenied
from coord.protocol.intervals import IntervalSet, interval
from coord.protocol.markers import MARKER
from coord.types import KeyValue
from tests.cli.commands.monitoring.explain.key_history.test_ends import APP, RANGE, TOOL, Store, fault, logged
from tests.cli.commands.monitoring.explain.key_history.test_recipes import explain
from tests.cli.commands.monitoring.explain.key_history.test_search import contend
from tests.node.inspect.test_holders import play

CLAIM = b"a/held/owner-" + b"0" * 16


def shown(store):
    return [end.revision for end in worth_telling(store.ends())]


def put_and_delete(store, *keys, lease=0, by=APP):
    for key in keys:
        store.put(key, lease)
    return store.delete(*keys, by=by)


def consume(store, by=APP):
    """Finish an item of the queue `a`, together with its record and its claim."""
    store.put(CLAIM, 1, by=by)
    for key in (b"a/held/1", b"a/held/2"):
        store.put(key)
    return store.delete(b"a/held/1", b"a/held/2", CLAIM, by=by)


@pytest.mark.parametrize(
    ("keys", "is_back", "is_shown"), [([b"a"], False, True), ([b"a"], True, False), ([b"a", b"b"], True, True)]
)
def test_a_writers_own_delete_stays_visible_if_the_key_is_missing_or_was_one_of_several(keys, is_back, is_shown):
    store = Store()
    revision = put_and_delete(store, *keys)
    for key in keys * is_back:
        store.put(key)
    put_and_delete(store, b"lock/1", lease=1)
    assert (revision in shown(store)) == is_shown


@pytest.mark.parametrize("is_loss_first", [True, False])
def test_consumers_and_takers_of_locks_do_not_crowd_each_other_out(is_loss_first):
    def take(store, by):
        return put_and_delete(store, b"lock/1", lease=1, by=by)

    store = Store()
    first, later = (take, consume) if is_loss_first else (consume, take)
    oldest = first(store, TOOL)
    for _ in range(LOSSES_SHOWN):
        first(store, evolve(TOOL, name="other"))
    for number in range(LOSSES_SHOWN):
        later(store, evolve(TOOL, user=f"u{number}"))
    assert oldest in shown(store)


def test_a_later_release_does_not_hide_that_its_program_took_a_lock():
    store = Store()
    taken = put_and_delete(store, b"lock/1", lease=1, by=TOOL)
    for _ in range(LOSSES_SHOWN):
        put_and_delete(store, b"lock/1", lease=1, by=evolve(TOOL, name="other"))
    store.put(b"lock/2", 2, by=TOOL)
    store.delete(b"lock/2", by=TOOL)
    assert taken in shown(store)


def test_finished_items_do_not_hide_a_delete_of_several_keys():
    store = Store()
    revision = put_and_delete(store, b"a/x", b"a/y")
    for key in (b"a/x", b"a/y"):
        store.put(key)
    for _ in range(3):
        consume(store)
    assert revision in shown(store)


def test_a_writers_own_delete_is_an_incident_only_in_a_question_about_keys():
    store = Store()
    put_and_delete(store, b"a")
    assert [len(store.answer(about=about).incidents) for about in ("key", "lock")] == [1, 0]


def test_what_only_the_logs_have_is_not_called_nothing():
    told = Store().answer(fault("member_died", 1000, 1001))
    assert (len(told.incidents), told.unseen[1:]) == (1, [])


def test_a_logged_write_that_the_history_has_is_told_once():
    store = Store()
    revision = put_and_delete(store, b"a")
    told = store.answer(*logged(RANGE | {"revision": revision, "peer": "h"}), searched_after=revision)
    assert len([*told.incidents, *told.changes]) == 1


def test_an_overwrite_that_the_logs_know_as_a_revert_is_called_one():
    store = Store()
    store.put(b"a")
    line = {"event": "client.keys.reverted", "revision": store.put(b"a", by=TOOL), "keys": 1, "prefix": "a"}
    (change,) = store.answer(*logged(line)).changes
    assert "in a revert" in change.summary


@pytest.mark.parametrize(
    ("name", "key", "lease", "has_unread_values", "said"),
    [
        (b"x/read", b"x/read/1", 1, False, "holds the key x/read/1,"),
        (b"x", b"x/1", 1, True, "holds the lock x,"),
        (b"x", b"x/instance/1", 1, False, "holds an instance of the service x,"),
        (b"x", b"x/instance/1", 1, True, "holds the key x/instance/1,"),
        (b"x", b"x", 0, False, "the key x has the value that an unknown author wrote at revision 2."),
    ],
)
def test_a_key_that_no_listing_has_is_named_by_what_is_certain(name, key, lease, has_unread_values, said):
    found = Found(holders=[Held(KeyValue(key, 1, 2, 1, lease, b""), None)], has_unread_values=has_unread_values)
    assert said in next(Wording(Subject("lock", name), b"", found).present())


@pytest.mark.parametrize(
    ("name", "prefix"), [(b"jobs/mail", b"jobs/mail"), (b"jobs/mail/1f", b"jobs/mail"), (b"jobs/read/1f", b"jobs")]
)
def test_only_the_lock_in_question_is_listed(name, prefix):
    with patch.object(locks, "locks") as listing:
        Search(Subject("key", name), lambda: False)._locks()
    listing.assert_called_once_with(prefix)


def test_a_side_of_a_lock_is_not_called_free_if_the_other_may_not_be_read():
    found = Found(denied=[b"x/write/"])
    Search(Subject("lock", b"x/read"), lambda: False, found=found)._note_extent([])
    assert found.may_miss_holders


def test_a_queue_is_not_counted_for_a_user_who_may_read_only_some_of_its_keys():
    readable = IntervalSet()
    for key in (b"a/", b"a/" + MARKER + b"queue"):
        readable.add(*interval(key, b""))
    assert list(Search(Subject("lock", b"a"), lambda: False, "ann", False, readable=readable)._ask_queue(0)) == []


def test_a_name_is_taken_whole_and_a_reader_behind_a_writer_has_lost_nothing():
    async def scene(cluster):
        async with cluster.client("app", namespace="t/") as app, cluster.client("tool", namespace="t/") as tool:
            key = await contend(app, "mail")
            await app.put(b"mail/" + MARKER + b"queues", b"")
            (said,), _ = await explain(tool, key)
            assert "holds the lock t/mail since" in said
            await contend(app, "x/write")
            await tool.delete(await contend(app, "x/read"))
            _, told = await explain(tool, "x/read")
            assert (told.incidents, told.changes[0].facts.losses[0].role) == ([], "waiter")

    play(scene)


KEY, LOCK = Subject("lock", b"a/1"), Subject("lock", b"a")


@pytest.mark.parametrize("is_root", [True, False])
def test_the_result_has_the_lock_that_a_key_stands_for_and_what_a_user_may_know_of_its_leases(is_root):
    client = MagicMock()
    client.__enter__.return_value = client
    client.status().header.cluster_id = 0xC1
    client.incidents.side_effect = [PermissionDenied("no"), ["expired"]]
    search = Mock(return_value=Mock(subject=LOCK))
    commands = Mock(**{"run_steps.return_value": Found(), "user_of.return_value": "ann"})
    clocks = Mock(monotonic=Mock(side_effect=[100, 115, 116]), time=lambda: 7)
    with patch.multiple(
        live, Search=search, for_commands=commands, time=clocks, leases_of=lambda _: "fe", incidents_of=list
    ):
        result = live.ask_store(["n1"], lambda _: client, KEY, is_root=is_root)
        subject, is_late, *rest = search.call_args.args
        assert (subject, is_late(), is_late(), rest) == (KEY, False, True, ["ann", is_root, 7000])
    assert result == live.Live(LOCK, Found(), "", "c1", [] if is_root else ["expired"])
    assert [call.kwargs for call in client.incidents.mock_calls] == [
        {"lock": lease, "evidence": True} for lease in ("" if is_root else "ef")
    ]


@pytest.mark.parametrize(("urls", "why_not"), [([], "no quorum"), (["n1"], "not yours")])
def test_a_search_that_cannot_run_says_why(urls, why_not):
    result = live.ask_store(urls, Mock(side_effect=PermissionDenied("not yours")), KEY, is_root=True)
    assert (result.subject, result.found, why_not in result.why_not) == (KEY, None, True)
