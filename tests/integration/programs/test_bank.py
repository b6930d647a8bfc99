"""Four web servers move money between ten accounts, while their workers and the leader are paused and killed.

The programs in `bank/` wait for their locks without a limit. So a deadlock shows as a request that gets no answer.
"""

from __future__ import annotations

import json
import os
import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection, IncompleteRead
from itertools import count
from pathlib import Path
from random import Random
from urllib.parse import urlencode

import pytest

import coord
from bench.launcher import free_port, until
from tests.integration.secured import SecuredCluster
from tests.lifecycle.processes import Process

pytestmark = pytest.mark.slow

ACCOUNTS = 10
BALANCE = 1_000
CUSTOMERS_PER_SERVER = 3
WAIT_S = 120
GUNICORN = "gunicorn wsgi_bank:app --bind 127.0.0.1:{} --workers 2 --timeout 0"
SERVERS = {
    "threads": f"{GUNICORN} --threads 8",
    "preload": f"{GUNICORN} --threads 8 --preload",
    "gevent": f"{GUNICORN} --worker-class gevent --preload",
    "asyncio": "uvicorn asgi_bank:app --port {} --no-access-log",
}
OUTCOMES = ("done", "LockLost", "OutcomeUnknown")


class Bank:
    """The servers, and customers who keep them busy."""

    def __init__(self, directory: Path, profile: Path) -> None:
        self.directory = directory
        self.ports = {name: free_port() for name in SERVERS}
        environ = {"COORD_PROFILE": str(profile), "PYTHONPATH": str(Path(__file__).with_name("bank"))}
        self.servers = {}
        for name, command in SERVERS.items():
            (home := directory / name).mkdir()
            self.servers[name] = Process(name, command.format(self.ports[name]), home, environ | {"HOME": str(home)})
        self.receipts: dict[str, list[int]] = {name: [] for name in SERVERS}
        self._numbers = count()
        self._closing = threading.Event()
        self._pool = ThreadPoolExecutor(len(SERVERS) * (CUSTOMERS_PER_SERVER + 1))
        self._customers: list[Future] = []

    def open(self) -> None:
        for server in self.servers.values():
            server.start()
        for seed, name in enumerate([*SERVERS] * CUSTOMERS_PER_SERVER):
            self._customers.append(self._pool.submit(self._customer, name, Random(seed)))

    def _customer(self, server: str, random: Random) -> None:
        while not self._closing.wait(0.02):
            self.transfer(server, *random.sample(range(ACCOUNTS), 2))

    def transfer(self, server: str, source: int, target: int, gate: Path | str = "") -> str:
        receipt = next(self._numbers)
        query = urlencode({"source": source, "target": target, "amount": receipt + 1, "receipt": receipt, "gate": gate})
        try:
            with closing(HTTPConnection("127.0.0.1", self.ports[server], timeout=WAIT_S)) as connection:
                connection.request("POST", f"/?{query}")
                with connection.getresponse() as response:
                    assert response.status == 200, self.servers[server].log[-3000:]
                    outcome = json.load(response)
        except ConnectionError, IncompleteRead:
            return "no answer"
        assert outcome.startswith(OUTCOMES), f"{server}: {outcome}"
        if outcome == "done":
            self.receipts[server].append(receipt)
        return outcome

    def wait_until(self, is_so: Callable[[], object], what: str) -> None:
        def checked() -> object:
            for server in self.servers.values():
                server.check()
            for customer in filter(Future.done, self._customers):
                customer.result()
            return is_so()

        until(checked, WAIT_S, what)

    def wait_for_transfers(self) -> None:
        wanted = {name: len(receipts) + 8 for name, receipts in self.receipts.items()}
        self.wait_until(lambda: all(len(self.receipts[name]) >= wanted[name] for name in SERVERS), "transfers")

    def hold(self, server: str, source: int) -> tuple[int, Future]:
        """Begin a transfer that waits between its reads and its write. Return its process and its outcome."""
        gate = self.directory / f"{server}.gate"

        def reach_gate() -> str:
            while True:
                outcome = self.transfer(server, source, source + 1, gate)
                if reached.is_set() or self._closing.is_set() or gate.exists():
                    return outcome

        reached = threading.Event()
        outcome = self._pool.submit(reach_gate)
        self.wait_until(lambda: gate.exists() and gate.read_text(), f"a holder in {server}")
        reached.set()
        return int(gate.read_text()), outcome

    def signal_holders(self, number: signal.Signals) -> dict[int, Future]:
        """Signal a worker of each server that has read two balances. Return the outcome for each process."""
        # In rising order, or a customer could hold the next account while it waits for one of these.
        holders = dict(self.hold(server, 2 * index) for index, server in enumerate(SERVERS))
        for pid in holders:
            os.kill(pid, number)
        for gate in self.directory.glob("*.gate"):
            gate.unlink()
        return holders

    def change_each_account(self) -> None:
        for source in range(ACCOUNTS - 1):
            self.wait_until(lambda source=source: self.transfer("threads", source, ACCOUNTS - 1) == "done", "a lock")

    def finish_transfers(self) -> None:
        self._closing.set()
        for customer in self._customers:
            customer.result()

    def close(self) -> None:
        self._closing.set()
        for server in self.servers.values():
            server.kill()
        self._pool.shutdown()


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[SecuredCluster]:
    cluster = SecuredCluster(tmp_path, token_life_s=300)
    try:
        cluster.start()
        cluster.wait_for_version()
        yield cluster
    finally:
        cluster.cleanup()


def add_team(cluster: SecuredCluster) -> Path:
    """Add a user who has only a namespace, and return its profile."""
    with coord.connect_sync(cluster.endpoints, timeout=WAIT_S, **cluster.access) as root:
        root.user_add("bank", "secret")
        root.role_add("bank")
        root.role_grant("bank", "readwrite", "bank/", prefix=True)
        root.user_grant("bank", "bank")
    settings = {
        "endpoints": [f"https://{node.endpoint}" for node in cluster.running],
        "namespace": "bank/",
        "user": "bank",
        "password": "secret",
        **dict(zip(("cacert", "cert", "key"), cluster.credentials, strict=False)),
    }
    profile = cluster.directory / "bank.toml"
    profile.touch(0o600)
    profile.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
    return profile


def check_sum_at_each_revision(client: coord.BlockingClient) -> None:
    last = max(pair.mod_revision for pair in client.range("balance/", prefix=True))
    balances = {}
    with client.watch("balance/", prefix=True, since=1) as watch:
        for batch in watch:
            balances |= {event.kv.key: event.kv.json() for event in batch.events}
            assert sum(balances.values()) == ACCOUNTS * BALANCE, f"the sum has changed at revision {batch.revision}"
            if batch.revision == last:
                return


@pytest.mark.nightly
def test_the_sum_never_changes_and_nothing_deadlocks(cluster: SecuredCluster, tmp_path: Path) -> None:
    profile = add_team(cluster)
    with coord.connect_sync(profile=profile, timeout=WAIT_S) as client, closing(Bank(tmp_path, profile)) as bank:
        client.txn(then=[coord.op.put(f"balance/{number}", b"%d" % BALANCE) for number in range(ACCOUNTS)])
        bank.open()
        bank.wait_for_transfers()

        paused = bank.signal_holders(signal.SIGSTOP)
        bank.change_each_account()
        for pid in paused:
            os.kill(pid, signal.SIGCONT)
        outcomes = [outcome.result() for outcome in paused.values()]
        check_sum_at_each_revision(client)
        assert all(outcome.startswith("LockLost") for outcome in outcomes), outcomes
        assert any("this process was paused" in outcome for outcome in outcomes), outcomes
        bank.wait_for_transfers()

        bank.signal_holders(signal.SIGKILL)
        bank.servers["asyncio"].kill()  # gunicorn replaces its workers itself
        bank.servers["asyncio"].start()
        bank.wait_for_transfers()

        cluster.pause(leader := cluster.leader())
        bank.wait_for_transfers()
        cluster.resume(leader)
        bank.wait_for_transfers()

        cluster[cluster.leader()].kill()
        bank.wait_for_transfers()
        cluster.start()

        bank.finish_transfers()
        bank.wait_until(lambda: not list(client.range("account/", prefix=True)), "the release of all locks")
        check_sum_at_each_revision(client)
        stored = {int(pair.key.removeprefix(b"receipt/")) for pair in client.range("receipt/", prefix=True)}
        assert stored >= set().union(*bank.receipts.values())
    cluster.check_agreement()
