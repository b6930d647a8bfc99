"""The manual's example on three hosts, with its database and nginx. A host is a directory and a loopback address."""

from __future__ import annotations

import re
import shutil
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import psycopg

import coord
from bench.launcher import free_port
from scripts.needs import ROOT
from tests.lifecycle.cluster import Cluster
from tests.lifecycle.customers import Customers
from tests.lifecycle.processes import WAIT_S, Processes, add_postgres, output_of

EXAMPLE = ROOT / "examples/shop"
PROCFILE = dict(re.findall(r"^(\w+): (.*)", (EXAMPLE / "Procfile").read_text(), re.MULTILINE))
WAREHOUSES = ["north", "south", "east", "west"]
QUANTITY_MAX = 50
"""Not the default, so that a page shows whether its process knows the settings."""
QUOTA, WRITE_BYTES = re.search(r"--quota (\S+) --write-bytes (\S+)", (ROOT / "README.md").read_text()).groups()
_TRIGGERS = """
CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NEW; END';
CREATE TRIGGER wait BEFORE INSERT ON orders FOR EACH ROW EXECUTE FUNCTION wait();
CREATE TABLE report_runs (period text);
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN INSERT INTO report_runs VALUES (NEW.period); RETURN NEW; END';
CREATE TRIGGER note BEFORE INSERT ON reports FOR EACH ROW EXECUTE FUNCTION note();
"""
"""One lets a step hold up orders. The other notes each run of the job, because `reports` hides a repeat."""


class Host:
    def __init__(self, shop: Shop, number: int) -> None:
        self.directory = shop.directory / f"host{number}"
        self.address = f"127.0.3.{number}"
        self.web_address = f"{self.address}:{free_port()}"
        shutil.copytree(EXAMPLE, self.directory)
        environ = shop.environ | {"ADDRESS": self.web_address, "WAREHOUSES": " ".join(WAREHOUSES)}
        self.web = shop.processes.add("web", PROCFILE["web"], self.directory, environ)
        self.worker = shop.processes.add("worker", PROCFILE["worker"], self.directory, environ)


class Shop(ExitStack):
    """Everything that runs. Its processes end with the `with` block."""

    def __init__(self, directory: Path, release: dict[str, str]) -> None:
        """`release` has the variables with which the nodes start, if they are of an earlier one."""
        super().__init__()
        self.directory = directory
        self.processes = Processes()
        self.callback(self.processes.kill)
        self.wait_until = self.processes.wait_until
        self.cluster = Cluster(directory, self.processes)
        self._release = release
        self._login = {"host": "127.0.0.1", "port": free_port(), "user": "postgres"}
        self.environ = {f"PG{name.upper()}": str(value) for name, value in self._login.items()}
        self.profile = str(directory / "shop.toml")
        self.environ |= {"COORD_PROFILE": self.profile, "HOME": str(directory)}
        self.hosts = [Host(self, number) for number in (1, 2, 3)]

    def start(self) -> None:
        """Set it all up as the manual does, and let customers come."""
        self.cluster.found(environ=self._release)
        self.cluster.coord(f"user add shop --namespace shop/ --save-profile {self.profile}")
        self.limit()
        self.create_database()
        self.client = self.enter_context(coord.connect_sync(profile=self.profile, timeout=WAIT_S))
        self.coord(f"put settings/quantity_max {QUANTITY_MAX}")
        for host in self.hosts:
            host.web.start()
            host.worker.start()
        port = self._start_nginx()
        self.customers = Customers(port, WAREHOUSES)
        self.wait_until(lambda: len(self.upstreams()) == len(self.hosts), "nginx has all web servers")
        self.wait_for_setting(QUANTITY_MAX)
        self.customers.start()
        self.callback(self.customers.stop)

    def create_database(self) -> None:
        self.database = add_postgres(self.processes, self.directory / "database", self._login["port"])
        self.start_database()
        self.sql((EXAMPLE / "schema.sql").read_text() + _TRIGGERS)

    def _start_nginx(self) -> int:
        directory = self.directory / "front"
        port = free_port()
        template = shutil.copytree(EXAMPLE, directory) / "nginx.conf.j2"
        template.write_text(template.read_text().replace(":8080", f":{port}"))
        output_of("coord render nginx.conf.j2 nginx.conf --once", directory, self.environ)
        for name in ("nginx", "render"):
            self.processes.add(name, PROCFILE[name], directory, self.environ).start()
        return port

    # -- for steps

    def coord(self, words: str) -> str:
        """Run a command as the shop's user, and return its output."""
        return output_of(f"coord {words}", self.directory, self.environ)

    def limit(self) -> None:
        """Give the shop the quota and the limit of the README, and no others."""
        self.cluster.coord(f"quota set shop/ --bytes {QUOTA}")
        others = " ".join(f"--{name} none" for name in ("requests", "leases", "watches", "connections"))
        self.cluster.coord(f"user limit shop --write-bytes {WRITE_BYTES} {others}")

    def start_database(self) -> None:
        def answers() -> object:
            with suppress(psycopg.OperationalError):
                return self.sql("SELECT 1")

        self.database.start()
        self.wait_until(answers, "the database answers")

    def stop_database(self) -> None:
        self.database.stop(signal.SIGINT)  # at SIGTERM it would wait for its clients

    @contextmanager
    def stuck_inserts(self) -> Iterator[None]:
        """Let each new order wait in the database while the block runs. Shipping and reports go on."""
        with psycopg.connect(**self._login) as database:
            database.execute("SELECT pg_advisory_xact_lock(1)")
            yield

    def sql(self, statement: str) -> list[Any]:
        """Return the first column of the result."""
        with psycopg.connect(**self._login) as database:
            cursor = database.execute(statement)
            return [row[0] for row in cursor] if cursor.description else []

    def upstreams(self) -> list[str]:
        return re.findall(r"server (127\.0\.3\.[\d:]+);", (self.directory / "front/nginx.conf").read_text())

    def owners(self) -> dict[str, int]:
        """Return the lease that owns each warehouse."""
        prefix = "shipping/partitions/owner/"
        return {kv.key.decode().removeprefix(prefix): kv.lease for kv in self.client.range(prefix, prefix=True)}

    def wait_for_setting(self, quantity_max: int) -> None:
        page = (200, f"order up to {quantity_max}")
        tries = range(4 * len(self.hosts))
        self.wait_until(lambda: all(self.customers.request("GET", "/") == page for _ in tries), f"pages say {page}")

    def wait_for_shipping(self) -> None:
        """Wait until new orders are taken, and all that were acknowledged by then are shipped."""
        count = len(self.customers.acknowledged)
        self.wait_until(lambda: len(self.customers.acknowledged) > count + 10, "orders are taken")
        self.wait_until_shipped()

    def wait_until_shipped(self) -> None:
        acknowledged = set(self.customers.acknowledged)

        def are_shipped() -> bool:
            assert not list(self.client.range("orders/set-aside/", prefix=True)), "an order is set aside"
            return acknowledged <= set(self.sql("SELECT id FROM orders WHERE shipped"))

        self.wait_until(are_shipped, "every acknowledged order is shipped")

    def excuse(self, status: int) -> int:
        """Forget the orders that have failed with this status, once new ones are shipped. Return their number."""
        self.wait_for_shipping()
        failures = self.customers.failures
        count = len(failures)
        failures[:] = [failure for failure in failures if failure[0] != status]
        return count - len(failures)

    def settle(self) -> None:
        """Check what must hold after every step, while customers go on."""
        reports = self.sql("SELECT count(*) FROM reports")
        failures = self.customers.failures
        self.wait_for_shipping()
        self.wait_until(lambda: self.sql("SELECT count(*) FROM reports") > reports, "a report is written")
        self.wait_until(lambda: len(set(self.owners().values())) == len(self.hosts), "each worker has a warehouse")
        self.wait_until(lambda: len(self.upstreams()) == len(self.hosts), "nginx has all web servers")
        assert not failures, f"{len(failures)} orders have failed: {set(failures)}"
