"""The manual's fenced programs on SQLite and on a real PostgreSQL, and the fences of the example shop."""

from __future__ import annotations

import os
import re
import sqlite3
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace

import psycopg
import pytest

from tests.docs.interleavings import Stepped, every_order
from tests.docs.test_examples import examples
from tests.integration.test_init_and_join import Host
from tests.lifecycle.shop import EXAMPLE, Shop

pytestmark = pytest.mark.slow

ONE_ROW, TRANSACTION = (
    code for _, code in examples("python", "docs/locks.md", "docs/reference/locks.md") if "import sqlite3" in code
)
WORKER = (EXAMPLE / "worker.py").read_text(encoding="utf-8").partition("\nwith coord.connect_sync")[0]
JOURNALS = ["DELETE", "WAL"]
LEVELS = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]
RESTORED = 4_000_000_002
"""A token from after `coord init --from`."""
on_both = pytest.mark.parametrize("database", [JOURNALS[0], LEVELS[0]], indirect=True)


def run(code):
    names = {}
    exec(code, names)
    return SimpleNamespace(**names)


@pytest.fixture(scope="module")
def shop():
    """A shop of which only PostgreSQL runs. `psycopg.connect` finds that server, and no other."""
    # PostgreSQL's user cannot enter pytest's directories.
    with (
        TemporaryDirectory(prefix="coord-fences-") as place,
        Shop(Path(place), {}) as shop,
        pytest.MonkeyPatch.context() as patch,
    ):
        for name in [name for name in os.environ if name.startswith("PG")]:
            patch.delenv(name)
        for name in ("PGHOST", "PGPORT", "PGUSER"):
            patch.setenv(name, shop.environ[name])
        shop.directory.chmod(0o711)
        shop.create_database()
        yield shop
        shop.stop_database()


class Database(ExitStack):
    """SQLite with a journal mode, or PostgreSQL with an isolation level."""

    def __init__(self, mode):
        super().__init__()
        self.mode = mode
        self.own, *self.of_holders = (self.enter_context(closing(self._connect())) for _ in range(3))

    def _connect(self):
        if self.mode in JOURNALS:
            connection = sqlite3.connect("bank.db", isolation_level=None, timeout=0, check_same_thread=False)
            connection.executescript(f"PRAGMA synchronous = OFF; PRAGMA journal_mode = {self.mode}")
        else:
            connection = psycopg.connect(autocommit=True)
            connection.execute(f"SET default_transaction_isolation = '{self.mode}'")
        return connection

    def translated(self, code):
        """Return a program with the changes that the page asks for."""
        if self.mode in JOURNALS:
            return code
        code = re.sub(r"sqlite3\.connect.*", "psycopg.connect(autocommit=True)", code)
        return code.replace("sqlite3", "psycopg").replace("?", "%s")

    def load(self, code):
        """Return the definitions of a program."""
        return run(self.translated(code).partition("\ndatabase = ")[0])

    def rows(self, statement):
        return self.own.execute(statement).fetchall()

    def race(self, reset, *works):
        """Yield each order of the holders' statements, with the names of their errors."""

        def repeated(work, connection):
            try:
                work(connection)
            except psycopg.errors.SerializationFailure:
                assert self.mode in LEVELS[1:]
                repeated(work, connection)

        def start():
            reset()
            return [Stepped(one, partial(repeated, work)) for one, work in zip(self.of_holders, works, strict=True)]

        for order, errors in every_order(start, self.own):
            yield order, tuple(error and type(error).__name__ for error in errors)


@pytest.fixture(params=JOURNALS + LEVELS)
def database(request, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    if request.param in LEVELS:
        request.getfixturevalue("shop").sql("DROP SCHEMA IF EXISTS bank CASCADE; CREATE SCHEMA bank")
        monkeypatch.setenv("PGOPTIONS", "-c search_path=bank")
    with Database(request.param) as database:
        yield database


@pytest.mark.parametrize("balance", [0, 100], ids=["no row", "a row"])
@pytest.mark.parametrize(("old", "new"), [(9, 10), (9, RESTORED), (2**63 - 2, 2**63 - 1)])
def test_no_order_loses_a_deposit(database, balance, old, new):
    page = database.load(ONE_ROW)
    database.own.execute(page.ACCOUNTS)

    def reset():
        database.own.execute("DELETE FROM accounts")
        if balance:
            page.deposit(database.own, "a", balance, old)

    orders = set()
    for order, errors in database.race(
        reset, lambda one: page.deposit(one, "a", 50, old), lambda one: page.deposit(one, "a", 7, new)
    ):
        is_in_time = order == [0, 0, 1, 1]
        assert errors == (None if is_in_time else "StaleToken", None), order
        assert database.rows("SELECT balance, fence FROM accounts") == [(balance + 50 * is_in_time + 7, new)], order
        orders.add("".join(map(str, order)))
    assert orders == {"0011", "0101", "0110", "101", "110"}


@pytest.fixture
def page(database):
    page = database.load(TRANSACTION)
    database.own.execute(page.FENCES)
    database.own.execute(page.ENTRIES)
    return page


@pytest.fixture(params=["no rows", "rows"])
def reset(request, database):
    def reset():
        database.own.execute("DELETE FROM entries")
        database.own.execute("DELETE FROM fences")
        if request.param == "rows":
            database.own.execute("INSERT INTO fences VALUES ('a', 1), ('b', 2)")

    return reset


def test_no_order_overdraws_an_account_or_deadlocks(database, page, reset):
    outcomes = {
        (errors, *database.rows("SELECT * FROM entries ORDER BY account"))
        for _, errors in database.race(
            reset,
            lambda one: page.transfer(one, "a", "b", 60, {"a": 8, "b": 9}),
            lambda one: page.transfer(one, "a", "b", 70, {"b": RESTORED + 1, "a": RESTORED}),
        )
    }
    assert outcomes == {((None, "ValueError"), ("a", -60), ("b", 60)), (("StaleToken", None), ("a", -70), ("b", 70))}


@pytest.mark.nightly
def test_no_order_loses_an_update_between_two_transactions(database, page, reset):
    def add(amount, token, connection):
        with page.fenced(connection, {"a": token}):
            [(balance,)] = connection.execute("SELECT coalesce(max(amount), 0) FROM entries").fetchall()
        with page.fenced(connection, {"a": token}):
            connection.execute(database.translated("INSERT INTO entries VALUES ('a', ?)"), [balance + amount])

    outcomes = {
        (errors, *database.rows("SELECT max(amount) FROM entries")[0])
        for _, errors in database.race(reset, partial(add, 50, 9), partial(add, 7, RESTORED))
    }
    assert outcomes == {((None, None), 57), (("StaleToken", None), 7)}


@on_both
def test_a_token_is_used_again_until_any_of_the_locks_has_a_later_holder(database, page):
    for _ in range(2):
        page.transfer(database.own, "b", "c", 1, {"b": 7, "c": 8})
    with pytest.raises(page.StaleToken, match="b"):
        page.transfer(database.own, "a", "b", 1, {"a": 5, "b": 6})
    assert database.rows("SELECT * FROM fences ORDER BY name") == [("b", 7), ("c", 8)]


def run_programs(database):
    """Run both programs whole. Return what they have paid in so far."""
    for code in (ONE_ROW, TRANSACTION):
        run(database.translated(code))
    return database.rows("SELECT balance FROM accounts UNION ALL SELECT sum(amount) FROM entries WHERE account = 'b'")


@on_both
def test_the_programs_run_for_a_team(database, team, monkeypatch):
    monkeypatch.setenv("COORD_PROFILE", team["COORD_PROFILE"])
    assert run_programs(database) == [(50,), (50,)]
    assert run_programs(database) == [(100,), (100,)]


@on_both
@pytest.mark.nightly
def test_the_programs_go_on_after_a_restore_and_earlier_tokens_are_rejected(database, tmp_path, monkeypatch):
    backup = tmp_path / "backup"
    with closing(Host(tmp_path / "old")) as host:
        host.start("init")
        host.tokens()
        assert host.run("snapshot", "save", str(backup)) == 0
        monkeypatch.setenv("COORD_PROFILE", str(host.profile))
        run_programs(database)
    [(old,)] = database.rows("SELECT fence FROM accounts")
    with closing(Host(tmp_path / "new")) as host:
        host.start("init", f"--from={backup}")
        host.tokens()
        monkeypatch.setenv("COORD_PROFILE", str(host.profile))
        assert run_programs(database) == [(100,), (100,)]
    assert database.rows("SELECT fence FROM accounts")[0][0] >= RESTORED
    page = database.load(ONE_ROW)
    with pytest.raises(page.StaleToken):
        page.deposit(database.own, "a", 1, old)


@pytest.fixture
def worker(shop):
    """The functions of the shop's worker, on empty tables."""
    shop.sql("TRUNCATE orders, reports, fences")
    return run(WORKER)


def warehouse(name, token):
    """Return a partition that is lost after one round."""
    answers = iter([False, True])
    return SimpleNamespace(name=name, fence=token, lost=SimpleNamespace(wait=lambda _: next(answers)))


def test_a_former_owner_of_a_warehouse_ships_nothing(shop, worker):
    worker.ship(warehouse("north", RESTORED))
    shop.sql("INSERT INTO orders VALUES ('1', 'north', 1), ('2', 'south', 1)")
    with pytest.raises(RuntimeError, match="north has a later owner"):
        worker.ship(warehouse("north", 9))
    worker.ship(warehouse("south", 8))
    assert shop.sql("SELECT warehouse FROM orders WHERE shipped") == ["south"]
    worker.ship(warehouse("north", RESTORED))
    assert not shop.sql("SELECT warehouse FROM orders WHERE NOT shipped")


def test_a_repeated_or_late_run_adds_no_report(shop, worker):
    for token in (9, RESTORED):
        worker.report(SimpleNamespace(id="second", fence=token))
    with pytest.raises(RuntimeError, match="later owner"):
        worker.report(SimpleNamespace(id="first", fence=8))
    assert shop.sql("SELECT period FROM reports") == ["second"]


def test_a_worker_that_pauses_in_a_transaction_is_ended_for_the_next_one(shop, worker, monkeypatch):
    monkeypatch.setenv("PGOPTIONS", "-c lock_timeout=60s")
    with closing(psycopg.connect()) as paused:
        run(WORKER.replace("'10s'", "'1s'")).fence(paused, "report", 9)
        worker.report(SimpleNamespace(id="first", fence=10))
        with pytest.raises((psycopg.errors.IdleInTransactionSessionTimeout, psycopg.OperationalError)):
            paused.commit()
    assert shop.sql("SELECT token FROM fences") == [10]
