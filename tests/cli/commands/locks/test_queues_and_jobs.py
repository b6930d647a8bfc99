"""What the commands know of queues and jobs, against a node with users."""

from __future__ import annotations

import json
import re
import shlex
import urllib.request
from collections.abc import Iterator
from contextlib import suppress
from importlib import import_module

import pytest

import coord
from bench.launcher import until
from tests.cli.runners import clean_environ, node, run_here
from tests.dates import distant_month

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with node(tmp_path_factory.mktemp("catalog") / "n1") as server:
        for line in ("user add root:secret", "user add shop:secret --prefix shop/", "auth enable"):
            assert not run_here(
                [*line.split(), "--command-timeout=60s"], clean_environ(COORD_ENDPOINTS=server.endpoint)
            )[0]
        yield server.endpoint


@pytest.fixture
def root(endpoint) -> Iterator[coord.BlockingClient]:
    with coord.connect_sync(endpoint, user="root", password="secret") as client:
        client.delete("", prefix=True)
        yield client


@pytest.fixture
def shop(root) -> Iterator[coord.BlockingClient]:
    with coord.connect_sync(root.endpoints[0], user="shop", password="secret") as client:
        yield client


@pytest.fixture
def say(root):
    def run(line: str, user: str = "shop", stdin: str = "", status: int = 0) -> str:
        environ = clean_environ(COORD_ENDPOINTS=root.endpoints[0], COORD_USER=f"{user}:secret")
        found, out, err = run_here(shlex.split(line), environ, stdin.encode())
        assert found == status, err
        return (out if " -w " in line or "export" in line else out + err).decode()

    return run


def put(client: coord.BlockingClient, name: str, value: bytes = b"") -> None:
    client.queue(name).put(value)


def run_job(client: coord.BlockingClient, name: str, run_id: str = "v1") -> None:
    with client.session() as session:
        session.once(name, lambda _: None, id=run_id)


def contents(client: coord.BlockingClient, prefix: str = "") -> dict[bytes, bytes]:
    return {kv.key: kv.value for kv in client.range(prefix, prefix=True)}


LOOKALIKES = ["shop/a/0123456789abcdef", "shop/b/once/runs", "shop/mail/size", "shop/c~coord-queues", "once/shop/d"]


def test_a_revert_to_a_time_before_a_queue_and_a_job_leaves_them_alone(root, shop, say) -> None:
    before = root.revision
    put(shop, "shop/mail")
    run_job(shop, "shop/migrate")
    kept = contents(root)
    root.put_many(dict.fromkeys(LOOKALIKES, b""))
    for prefix in ("shop/mail/0", "shop/migrate/once/", "--one-key shop/migrate/once/runs"):
        assert "nothing to revert" in say(f"revert --to {before} {prefix} --yes")
    text = say(f"revert --to {before} --yes", "root")
    assert 'queue    "shop/mail"  is left alone\njob      "shop/migrate"  is left alone\n' in text
    assert "--with-queues-and-jobs" in text
    assert contents(root) == kept
    rows = [json.loads(line) for line in say(f"revert --to {before} shop/ -w jsonl").splitlines()]
    assert rows[:2] == [{"change": "queue", "key": "shop/mail"}, {"change": "job", "key": "shop/migrate"}]
    assert "left alone" not in say(f"revert --to {before} shop/ --yes --with-queues-and-jobs")
    assert not contents(root)


def test_a_revert_brings_back_what_was_deleted_with_its_marker(shop, say) -> None:
    put(shop, "shop/mail", b"invoice")
    before = shop.revision
    shop.delete("shop/", prefix=True)
    say(f"revert --to {before} shop/ --yes")
    assert shop.queue("shop/mail").get(timeout=5) == b"invoice"


def test_a_revert_leaves_alone_a_job_that_only_the_old_index_names(root, say) -> None:
    before = root.revision
    run_job(root, "migrate")
    root.delete("migrate/once/~coord-job")
    root.put("once/migrate", b"")
    kept = contents(root)
    assert '"migrate"  is left alone' in say(f"revert --to {before} --yes", "root")
    assert contents(root) == kept


def test_a_revert_goes_on_beside_a_busy_queue_that_began_after_its_first_look(shop, say, monkeypatch) -> None:
    before = shop.put("shop/color", b"good")
    shop.put("shop/color", b"bad")
    module = import_module("coord.cli.commands.history.revert")
    make_plan = module.make_plan
    monkeypatch.setattr(module, "make_plan", lambda *a, **k: put(shop, "shop/mail", b"1") or make_plan(*a, **k))
    monkeypatch.setattr(module, "confirm", lambda *_, **__: put(shop, "shop/mail", b"2"))
    assert "1 changed." in say(f"revert --to {before} shop/")
    assert [shop.queue("shop/mail").get(timeout=5) for _ in range(3)] == [b"1", b"1", b"2"]


def test_an_import_leaves_alone_only_what_the_target_has(root, shop, say) -> None:
    put(shop, "shop/mail", b"invoice")
    run_job(shop, "shop/migrate")
    shop.put("shop/color", b"good")
    exported = say("export --prefix shop/")
    then = contents(root)
    shop.queue("shop/mail").get()
    run_job(shop, "shop/migrate", "v2")
    kept = contents(root)
    shop.put("shop/color", b"bad")
    text = say("import -", stdin=exported)
    skipped = "is skipped: its keys are not changed"
    assert f'The queue "shop/mail" {skipped}\nThe job "shop/migrate" {skipped}\n' in text
    assert contents(root) == kept
    listed = json.loads(say("import - --dry-run -w json", stdin=exported))["left_alone"]
    assert listed == [{"kind": "queue", "name": "shop/mail"}, {"kind": "job", "name": "shop/migrate"}]
    say("import - --with-queues-and-jobs", stdin=exported)
    assert then.items() <= contents(root).items()
    root.delete("", prefix=True)
    for line in exported.splitlines():
        assert "is skipped" not in say("import -", stdin=line)
    assert contents(root) == then


def fail(client: coord.BlockingClient, name: str, *values: bytes) -> None:
    with client.session() as session:
        for value in values:
            put(client, name, value)
            with suppress(KeyError), client.queue(name).claim(session, attempts=1):
                raise KeyError("\x1b[2J")


def make_overdue(client: coord.BlockingClient, name: str) -> None:
    with client.session() as session:
        session.once(name, lambda _: None, every="1h")
    due = json.loads(client.get(f"{name}/once/schedule").value)
    client.put(f"{name}/once/schedule", json.dumps(due | {"overdue_ms": due["written_ms"] - 1}).encode())


def test_a_user_sees_its_own_queues_and_jobs_and_root_sees_all(root, shop, say) -> None:
    for client, name in ((shop, "shop/mail"), (shop, "shop"), (root, "bank/mail")):
        put(client, name)
    run_job(shop, "shop/migrate")
    run_job(root, "bank/migrate")
    root.delete("bank/migrate/once/~coord-job")
    root.put("once/bank/migrate", b"")
    make_overdue(shop, "shop/report")
    root.put_many(dict.fromkeys(LOOKALIKES, b""))

    def listed(what: str, user: str) -> list[str]:
        return [one["name"] for one in json.loads(say(f"{what} -w json", user))[what]]

    assert listed("queues", "shop") == ["shop", "shop/mail"]
    assert listed("queues", "root") == ["bank/mail", "shop", "shop/mail"]
    assert listed("runs", "shop") == ["shop/migrate", "shop/report"]
    assert listed("runs", "root") == ["bank/migrate", "shop/migrate", "shop/report"]
    assert re.search(r"migrate +v1 +succeeded  .*\n.*report .* succeeded, next is overdue", say("runs"))
    assert "permission denied" in say("queues bank/mail", status=1)


def test_a_late_caller_is_silent_and_its_new_job_shows_once_it_is_overdue(shop, say) -> None:
    assert say("once shop/report --cron @yearly --start-within 1ms -- false") == ""
    assert "No run was found." in say("runs")
    due = json.loads(shop.get("shop/report/once/schedule").value)
    shop.put("shop/report/once/schedule", json.dumps(due | {"overdue_ms": 1}).encode())
    for line in ("runs", "runs shop/report"):
        assert re.search(r"\nshop/report +no run yet, next is overdue *\n", say(line))
    for options in ("--id v1 --start-within 1m", "--every 1h --start-within 0s", "--every 1h --start-within 30"):
        assert "--start-within" in say(f"once shop/report {options} -- true", status=128)


def test_items_are_counted_listed_and_put_back(shop, say) -> None:
    assert "No queue was found." in say("queues")
    fail(shop, "shop/mail", b"first", b"\xff", b"third")
    for delay in (0, 0, 0, 0, 0, 600, 600):
        shop.queue("shop/mail").put(b"", delay=delay)
    with shop.session() as session, shop.queue("shop/mail").claim(session):
        assert re.search(r"OLDEST\nshop/mail +4 +2 +1 +3 +\d+s\n", say("queues"))
    text = say("queue set-aside shop/mail")
    assert (text.count("attempts: 1, last error: KeyError"), "\x1b" in text) == (3, False)
    first, second, _, end = map(json.loads, say("queue set-aside shop/mail -w jsonl").splitlines())
    assert (first["value"], second["value_base64"], end) == ("first", "/w==", {"count": 3})
    assert "either item ids or --all" in say("queue put-back shop/mail", status=128)
    assert "not a valid item id" in say(f"queue put-back shop/mail {'7' * 257}", status=128)
    assert "exactly one of --cron, --every and --id" in say("once shop/report -- true", status=128)
    assert "put back: 1" in say(f"queue put-back shop/mail {first['id']}")
    assert "has no set-aside items with those ids" in say(f"queue put-back shop/mail {first['id']}", status=1)
    assert json.loads(say("queue put-back shop/mail --all -w json")) == {"put_back": 2}
    assert re.search(r"shop/mail +7 +2 +0 +0 ", say("queues shop/mail"))
    assert "has no items that were set aside" in say("queue set-aside shop/mail")


def test_the_metrics_count_all_and_name_none(root, shop, endpoint) -> None:
    fail(shop, "shop/mail", b"1", b"2")
    fail(root, "bank/mail", b"3")
    root.put(f"bank/mail/ffff{1 << 16:012x}", b"due since 1970")
    root.put(f"bank/mail/records/ffff{1 << 16:012x}", b"")
    make_overdue(shop, "shop/report")
    for name in ("shop/broken", "shop/good"):
        run_job(shop, name)
    shop.put("shop/broken/once/runs", b"no JSON")
    with shop.session() as session, suppress(ZeroDivisionError):
        session.once("shop/failing", lambda _: 1 / 0, id="v1")

    def scraped() -> str:
        with urllib.request.urlopen(f"http://{endpoint.rpartition('/')[2]}/metrics", timeout=60) as answer:
            text = answer.read().decode()
        return text if "\ncoord_jobs_failing 2\n" in text else ""

    text = until(scraped, 60, "a count")
    for line in (
        "queues 2",
        'queue_items{state="set_aside"} 3',
        'queue_items{state="waiting"} 1',
        "jobs 4",
        "jobs_overdue 1",
    ):
        assert f"\ncoord_{line}\n" in text
    assert re.search(r"\ncoord_queue_oldest_item_age_seconds \d{10}\n", text)
    assert not re.search("shop|bank", text)


def test_a_user_with_one_prefix_is_refused_nothing(tmp_path) -> None:
    with node(tmp_path / "n1") as server:
        users = ("root:secret", "shop:secret --prefix shop/", "old:secret --prefix old/ --prefix once/")
        for line in (*(f"user add {user}" for user in users), "auth enable"):
            assert not run_here(
                [*line.split(), "--command-timeout=60s"], clean_environ(COORD_ENDPOINTS=server.endpoint)
            )[0]
        for user in ("shop", "old", "root"):
            with coord.connect_sync(server.endpoint, user=user, password="secret", timeout=60) as client:
                run_job(client, f"{user}/report")
                put(client, user)
        with coord.connect_sync(server.endpoint, user="root", password="secret", timeout=60) as client:
            assert not contents(client, "once/")
            assert b"shop/~coord-queue" in contents(client, "shop/")
        server.stop()
        assert ".denied" not in server.log_path.read_text()


def test_once_takes_a_time_zone_and_says_why_it_skips(shop, say) -> None:
    month = distant_month()

    def once(minute: int, flags: str = "", status: int = 0) -> str:
        return say(f"once shop/report --cron '0 {minute} 0 15 {month} *' {flags} -- true", status=status)

    assert "time zone 'Berlin' was not found" in once(0, "--timezone Berlin", status=128)
    with shop.session() as session:
        assert session.once("shop/report", lambda _: None, cron=f"0 0 15 {month} *", timezone="XXX-2")
    assert re.search(
        r"Warning: .*six fields.*\nWarning: .* skips .*T22:05:00Z .* in XXX-2: it has already run instead for", once(5)
    )
    assert re.search(r"skips .*T21:05:00Z .* in XXX-3: ", once(5, "--timezone XXX-3"))
    assert [run.id[-12:] for run in shop.runs("shop/report")] == ["14T22:00:00Z"]
