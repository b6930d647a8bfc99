"""The list of the last holders and instances, in a namespace of a simulated cluster."""

import json

import pytest
import trio
from attrs import evolve

from coord.cli.commands.monitoring.explain.key_history import search
from coord.cli.commands.monitoring.explain.key_history.answer import Logged, answer
from coord.cli.commands.monitoring.explain.key_history.periods import Past, Period, vacancies_of
from coord.cli.commands.monitoring.explain.key_history.search import PERIODS_SHOWN, Subject
from coord.cli.commands.monitoring.explain.key_history.sentences import Wording
from coord.client.admin.writes import Query
from coord.explain.event import show_second
from coord.explain.facts import Actor, How, Loss
from tests.cli.commands.monitoring.explain.key_history.test_ends import EXPIRY, Store
from tests.cli.commands.monitoring.explain.key_history.test_search import ask
from tests.node.inspect.test_holders import play


class Stage:
    """Makes one write every two seconds, and shows the time of each as `<its number>`, counting from 0."""

    def __init__(self, app, tool):
        self.app = app
        self.tool = tool
        self.times_ms = []

    async def note(self, key):
        self.times_ms.append((await self.app.history(key, limit=1)).versions[0].time_ms)
        await trio.sleep(2)

    async def join(self, prefix="a", value=b"", ttl_s=900):
        lease = (await self.app.lease_grant(ttl_s)).id
        await self.app.put(key := f"{prefix}/{lease:x}", value, lease=lease)
        await self.note(key)
        return key

    async def register(self, port=1):
        return await self.join("a/instance", json.dumps({"address": f"h:{port}"}).encode())

    async def leave(self, key, by=None):
        await (by or self.app).delete(key)
        await self.note(key)

    async def ask(self, about="lock", **options):
        times = {f"{name}_ms": self.times_ms[options.pop(name)] + 1100 for name in {"since", "until"} & set(options)}
        found = await ask(self.app, about, "a", **times, **options)
        return Wording(Subject(about, b"a", **times), b"t/", found)

    def shown(self, words):
        said = "\n".join(words.past())
        for number, time_ms in enumerate(self.times_ms):
            said = said.replace(show_second(time_ms / 1000), f"<{number}>")
        return [line.strip() for line in said.splitlines()]

    async def periods(self, about="lock", **options):
        lines = self.shown(await self.ask(about, **options))
        return [one.partition(":")[0].removeprefix("The service had ") for one in lines if " until " in one]


def staged(test):
    async def scene(cluster):
        async with cluster.client("app", namespace="t/") as app, cluster.client("tool", namespace="t/") as tool:
            await test(Stage(app, tool))

    play(scene)


def test_each_holder_is_listed_from_its_turn_to_its_end_and_a_waiter_is_not():
    async def scene(stage):
        first, second, waiter = [await stage.join() for _ in range(3)]
        await stage.leave(waiter)
        await stage.leave(first)
        await stage.leave(second, stage.tool)
        last = await stage.join()
        words = await stage.ask()
        assert stage.shown(words) == [
            "The last holders, oldest first.",
            f"From <0> until <4>: app at app (t/{first}). Released.",
            f"From <4> until <5>: app at app (t/{second}, in line since <1>). Deleted by tool at tool.",
            f"From <6> until now: app at app (t/{last}). Still there.",
            "If this was a semaphore, a client that seems to have been in line may have held a permit.",
        ]
        rows = json.loads(json.dumps(words.as_json()))["last_holders"]
        assert [(one["how"], one["author"] and one["author"]["name"]) for one in rows] == [
            ("release", "app"), ("delete", "tool"), ("held", None),
        ]  # fmt: skip
        assert (rows[0]["until"], rows[2]["until"], rows[0]["key"]) == (rows[1]["from"], None, f"t/{first}")
        assert rows[0]["from"][:19] == show_second(stage.times_ms[0] / 1000)[:19]
        assert await stage.periods(until=2) == ["From <0> until <4>"]
        assert await stage.periods(until=4) == ["From <0> until <4>", "From <4> until <5>"]
        assert await stage.periods(since=4) == ["From <4> until <5>", "From <6> until now"]
        assert await stage.periods("key") == await stage.periods("service") == []

    staged(scene)


@pytest.mark.parametrize(
    ("end", "said"),
    [
        ("expiry", "Its lease expired."),
        ("revoke", "Its lease was revoked by tool at tool."),
        ("put", "Overwritten by app at app."),
        ("none", "Still there."),
    ],
)
def test_the_holder_at_until_has_its_later_end(end, said):
    async def scene(stage):
        lease = (await stage.app.lease_grant(5)).id
        await stage.app.put(key := "a", b"", lease=lease)
        await stage.note(key)
        await stage.app.put(key, b"new", lease=lease)
        if end == "expiry":
            await trio.sleep(10)
        elif end == "revoke":
            await stage.tool.lease_revoke(lease)
        elif end == "put":
            await stage.app.put(key, b"")
        words = await stage.ask(until=0)
        _, line = stage.shown(words)
        assert line.startswith("From <0> until ")
        assert line.endswith(f": app at app (t/{key}). {said}")
        assert "found nothing" not in " ".join(answer(words, Logged([]), "c").unseen)

    staged(scene)


def test_the_first_of_the_later_ends_counts_and_a_search_without_time_claims_none(monkeypatch):
    monkeypatch.setattr(search, "Query", lambda *keys, **rest: Query(*keys, **rest, limit=2))

    async def scene(stage):
        key = await stage.join()
        for _ in range(3):
            await stage.leave(key)
            await stage.app.put(key, b"", lease=int(key[2:], 16))
        assert await stage.periods(until=0) == ["From <0> until <1>"]
        line = stage.shown(await stage.ask(until=0, is_late=True))[1]
        assert line == f"From <0> until an unknown time: app at app (t/{key}). The search did not reach its end."

    staged(scene)


@pytest.mark.slow
def test_a_long_list_is_cut_but_has_all_who_were_there_at_until():
    async def scene(stage):
        keys = [await stage.join("a/read") for _ in range(PERIODS_SHOWN + 1)]
        assert (await stage.periods())[0] == "From <1> until now"
        for key in keys:
            await stage.leave(key)
        heading, oldest, *rest = stage.shown(await stage.ask())
        assert ("found 1 other." in heading, oldest[:8], len(rest)) == (True, "From <1>", PERIODS_SHOWN - 1)
        assert len(await stage.periods(until=PERIODS_SHOWN)) == len(keys)

    staged(scene)


def test_a_service_has_its_addresses_and_its_times_without_an_instance():
    async def scene(stage):
        first, second = await stage.register(1), await stage.register(2)
        await stage.leave(second)
        await stage.leave(first)
        await stage.leave(await stage.register(3))
        early = ["From <0> until <3>", "From <1> until <2>"]
        gap = "no instance from <3> until <4>."
        last = "no instance from <5> until now."
        assert await stage.periods("service") == [*early, "From <4> until <5>", gap, last]
        assert await stage.periods("service", until=2) == early
        assert await stage.periods("service", until=3) == [*early, gap]
        assert await stage.periods("service", since=4) == ["From <4> until <5>", last]
        await stage.join("a/instance", b"no document")
        history = (await stage.ask("service", until=3)).as_json()
        assert [one["address"] for one in history["last_holders"]] == ["h:1", "h:2"]
        assert [one["is_current"] for one in history["without_instance"]] == [False]
        assert len((await stage.ask("service")).found.past.periods) == 3

    staged(scene)


def test_no_time_is_claimed_from_before_a_compaction():
    async def scene(stage):
        await stage.leave(await stage.register())
        key = await stage.register()
        await stage.app.compact(await stage.app.put("other", b""))
        await trio.sleep(2)
        await stage.leave(key)
        assert await stage.periods("service") == ["From an unknown time until <3>", "no instance from <3> until now."]
        words = await stage.ask("service", until=0)
        said = " ".join(answer(words, Logged([]), "c").unseen)
        assert "instances at the time of --until may be missing, because the history of that time has been" in said
        assert ("found nothing" in said, stage.shown(words)) == (False, [])

    staged(scene)


def test_no_time_without_an_instance_is_claimed_from_some_of_the_keys(monkeypatch):
    monkeypatch.setattr(search, "_PRESENT_KEYS_MAX", 1)

    async def scene(stage):
        await stage.leave(await stage.register())
        for _ in range(2):
            await stage.register()
        assert not (await stage.ask("service")).found.past.vacancies

    staged(scene)


def test_a_loss_in_the_logs_overrides_what_looks_like_a_release():
    async def scene(stage):
        await stage.leave(key := await stage.join())
        past = (await stage.ask()).found.past
        loss = Loss(how=How.BREAK, is_lost=True, lease=key[2:], revision=past.periods[0].end.revision)
        assert past.with_losses([loss]).periods[0].how == "break"
        others = [evolve(loss, **one) for one in ({"lease": "1"}, {"revision": 0}, {"is_lost": False})]
        assert past.with_losses([*others, evolve(loss, how=How.REPORT)]).periods[0].how == "release"

    staged(scene)


def test_the_writes_of_claimed_items_are_not_counted():
    async def scene(stage):
        queue = stage.app.queue("a")
        async with stage.app.session() as session:
            for _ in range(4):
                await queue.put(b"")
                async with queue.claim(session):
                    pass
        told = answer(await stage.ask("key"), Logged([]), "c")
        assert told.changes
        assert not any(one.facts.omitted for one in told.changes)

    staged(scene)


def test_the_history_counts_the_items_of_a_lost_worker():
    store = Store()
    keys = [b"a/held/owner-%016x" % number for number in range(3)]
    for key in keys:
        store.put(key, 1)
    store.delete(*keys, by=EXPIRY)
    assert "lost 3 items of the queue a " in store.answer(about="lock").incidents[0].summary


def period(began, ended):
    store = Store()
    store.put(b"a/1", 1, by=None)
    store.delete(b"a/1", by=None)
    (end,) = store.ends()
    return Period(evolve(end.main, taken_at=began), evolve(end, revision=ended) if ended else None)


def test_unknown_authors_are_called_unknown_unless_the_logs_have_the_end_of_the_lease():
    past = Past([period(1, 2), period(3, 0)])
    assert list(past.lines("holder", bytes.decode))[1].endswith(
        "an unknown client (a/1). Deleted by an unknown author."
    )
    row = past.as_json(bytes.decode)["last_holders"][0]
    assert (row["holder"], row["author"], row["address"]) == (None, None, None)
    ended, lasting = past.with_losses([Loss(how=How.EXPIRY, is_lost=True, lease="1", holder=Actor("app"))]).periods
    assert (ended.how, ended.holder.name, lasting.how) == ("expiry", "app", None)


def test_a_swap_in_one_write_leaves_no_vacancy_and_one_may_begin_before_the_searched_writes():
    assert list(vacancies_of([period(5, 7), period(7, 0)], 0)) == []
    assert list(vacancies_of([period(5, 0)], 4)) == [(0, 5)]
    assert list(vacancies_of([period(5, 0)], 5)) == []
