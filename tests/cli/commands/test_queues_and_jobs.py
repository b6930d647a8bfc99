"""What the commands know of queues and jobs, against a node with users."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from importlib import import_module

import pytest

import coord
from coord.client.recipes import catalog
from coord.client.recipes.runner.steps import call
from coord.client.recipes.runner.sync import Runner
from tests.cli.runners import clean_environ, node, run_here

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def users(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[coord.BlockingClient]]:
    with node(tmp_path_factory.mktemp("catalog") / "n1") as server:
        for line in ("user add root:secret", "user add shop:secret --prefix shop/", "auth enable"):
            assert not run_here(
                [*line.split(), "--command-timeout=60s"], clean_environ(COORD_ENDPOINTS=server.endpoint)
            )[0]
        with (
            coord.connect_sync(server.endpoint, user="root", password="secret") as root,
            coord.connect_sync(server.endpoint, user="shop", password="secret") as shop,
        ):
            yield [root, shop]


@pytest.fixture
def root(users) -> coord.BlockingClient:
    users[0].delete("", prefix=True)
    return users[0]


@pytest.fixture
def shop(users, root) -> coord.BlockingClient:
    return users[1]


@pytest.fixture
def say(root):
    def run(line: str, user: str = "shop", stdin: str = "", status: int = 0) -> str:
        environ = clean_environ(COORD_ENDPOINTS=root.endpoints[0], COORD_USER=f"{user}:secret")
        found, out, err = run_here(shlex.split(line), environ, stdin.encode())
        assert found == status, err
        return (out if "-w" in line or "export" in line else out + err).decode()

    return run


def ask(request):
    return (yield from call(request)).answer


def put(client: coord.BlockingClient, name: str, value: bytes = b"") -> None:
    Runner(client._driver).run(catalog.declare_queue(name.encode() + b"/", ask))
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
    kept = contents(root)
    assert '"migrate"  is left alone' in say(f"revert --to {before} --yes", "root")
    assert contents(root) == kept


def test_a_revert_goes_on_beside_a_busy_queue_that_began_after_its_first_look(shop, say, monkeypatch) -> None:
    before = shop.put("shop/color", b"good")
    shop.put("shop/color", b"bad")
    module = import_module("coord.cli.commands.past.revert")
    make_plan = module.make_plan
    monkeypatch.setattr(module, "make_plan", lambda *a, **k: put(shop, "shop/mail", b"1") or make_plan(*a, **k))
    monkeypatch.setattr(module, "_confirm", lambda *_, **__: put(shop, "shop/mail", b"2"))
    assert "1 changed." in say(f"revert --to {before} shop/")
    assert [shop.queue("shop/mail").get(timeout=5) for _ in range(3)] == [b"1", b"1", b"2"]


def test_an_import_leaves_alone_only_what_the_target_has(root, shop, say) -> None:
    put(shop, "shop/mail", b"invoice")
    run_job(shop, "shop/migrate")
    shop.put("shop/color", b"good")
    exported, then = say("export --prefix shop/"), contents(root)
    shop.queue("shop/mail").get()
    run_job(shop, "shop/migrate", "v2")
    kept = contents(root)
    shop.put("shop/color", b"bad")
    text = say("import -", stdin=exported)
    assert 'The queue "shop/mail" is left alone\nThe job "shop/migrate" is left alone\n' in text
    assert contents(root) == kept
    listed = json.loads(say("import - --dry-run -w json", stdin=exported))["left_alone"]
    assert listed == [{"kind": "queue", "name": "shop/mail"}, {"kind": "job", "name": "shop/migrate"}]
    say("import - --with-queues-and-jobs", stdin=exported)
    assert then.items() <= contents(root).items()
    root.delete("", prefix=True)
    for line in exported.splitlines():
        assert "left alone" not in say("import -", stdin=line)
    assert contents(root) == then
