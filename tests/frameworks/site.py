"""The page's files in a project, with three nodes, PostgreSQL and Redis around it."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import psycopg

import coord
from bench.launcher import Server, free_port
from scripts.needs import ROOT, search_path
from tests.docs.test_examples import examples
from tests.lifecycle.processes import Process, Processes, add_postgres, output_of

PAGE = "docs/frameworks.md"
WAIT_S = 90


def line_of_page(beginning: str) -> str:
    """Return the page's one command that begins so."""
    (line,) = (line for _, code in examples("sh", PAGE) for line in code.splitlines() if line.startswith(beginning))
    return line


class Site(ExitStack):
    """Everything that runs. Its processes end with the `with` block."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory
        self.project = directory / "project"
        self.notes = self.project / "notes"
        self.nodes = [Server(directory / name, name) for name in ("n1", "n2", "n3")]
        self.of_step = Processes()
        self._servers = Processes()
        self._database_port = free_port()
        self._broker_port = free_port()
        self._database = f"postgres@127.0.0.1:{self._database_port}/postgres"
        self.environ = {
            "PATH": f"{ROOT / 'build/frameworks/bin'}{os.pathsep}{search_path()}",
            "HOME": str(directory),
            "COORD_ENDPOINTS": ",".join(node.endpoint for node in self.nodes),
            "PGHOST": "127.0.0.1",
            "PGPORT": str(self._database_port),
            "PGUSER": "postgres",
            "DATABASE_URL": f"postgresql+psycopg://{self._database}",
            "CELERY_BROKER_URL": f"redis://127.0.0.1:{self._broker_port}",
        }

    def start(self) -> None:
        """Write the page's files, and start the servers."""
        shutil.copytree(Path(__file__).with_name("project"), self.project)
        self.notes.mkdir()
        for _, code in examples("python", PAGE):
            path = self.project / code.partition("\n")[0].removeprefix("# ")
            path.parent.mkdir(exist_ok=True)
            path.write_text(code, encoding="utf-8")
        self.callback(self._servers.kill)
        add_postgres(self._servers, self.directory / "database", self._database_port).start()
        broker = f"redis-server --bind 127.0.0.1 --port {self._broker_port} --save ''"
        self._servers.add("redis", broker, self.directory, {}).start()
        members = ",".join(f"{node.name}={node.peer_url}" for node in self.nodes)
        for node in self.nodes:
            node.flags = (f"--initial-cluster={members}",)
            self.callback(node.cleanup)
        self._start_nodes(self.nodes)
        endpoints = self.environ["COORD_ENDPOINTS"]
        self.client = self.enter_context(coord.connect_sync(endpoints, profile="", namespace="", timeout=WAIT_S))
        self._servers.wait_until(self._database_answers, "the database answers", WAIT_S)
        self.callback(self.of_step.kill)

    def _database_answers(self) -> object:
        with suppress(psycopg.OperationalError):
            return self.sql("SELECT 1")

    def _start_nodes(self, nodes: list[Server]) -> None:
        for node in nodes:
            node.spawn()
        for node in nodes:
            node.wait_ready()

    def clear(self) -> None:
        """End what a step has left, so that the next one waits for no lock of a killed process."""
        self.of_step.kill()
        for lease in self.client.leases():
            with suppress(coord.errors.NotFound):
                self.client.lease_revoke(lease)
        for path in self.notes.iterdir():
            path.unlink()

    # -- for steps

    def launch(self, name: str, command: str, **variables: str) -> Process:
        """Start a command in the project. It must not end until the step waits for that."""
        process = self.of_step.add(name, command, self.project, self.environ | variables)
        process.start()
        return process

    def run(self, command: str, **variables: str) -> str:
        """Run a command in the project, and return its output."""
        return output_of(command, self.project, self.environ | variables)

    def wait_until(self, is_so: Callable[[], Any], what: str) -> Any:
        return self.of_step.wait_until(is_so, what, WAIT_S)

    def sql(self, statement: str) -> list[Any]:
        """Return the first column of the result."""
        with psycopg.connect(f"postgresql://{self._database}") as database:
            cursor = database.execute(statement)
            return [row[0] for row in cursor] if cursor.description else []

    @contextmanager
    def dead_leader(self) -> Iterator[None]:
        def leader() -> Server | None:
            for node in self.nodes:
                status = self.client.status(node.endpoint)
                if status.leader_id == status.header.member_id:
                    return node
            return None

        node = self.wait_until(leader, "there is a leader")
        node.kill()
        yield
        self._start_nodes([node])

    @contextmanager
    def outage(self) -> Iterator[None]:
        for node in self.nodes:
            node.kill()
        yield
        self._start_nodes(self.nodes)

    def close_gate(self) -> None:
        """Keep the functions of `work.py` from ending, except the async one."""
        (self.notes / "closed gate").touch()

    def open_gate(self) -> None:
        (self.notes / "closed gate").unlink()

    def waiters(self, lock: str) -> int:
        return sum(found.waiter_count for found in self.client.locks(lock).locks)

    def noted(self, name: str, event: str) -> list[int]:
        """Return the process of each `begin` or `end` that `work.py` has noted."""
        return [int(line.split()[1]) for line in self._lines(name) if line.startswith(event)]

    def _lines(self, name: str) -> list[str]:
        path = self.notes / name
        return path.read_text().splitlines() if path.exists() else []

    def meet_holder(self, name: str, start: Callable[[], object], is_kept_out: Callable[[], object]) -> None:
        """Start the work `name` twice, and keep the first call at the gate until its lock has kept the second out.

        Load alone does not make two processes meet, because a server may give all of it to one. Here a process that
        runs one call at a time is busy, so the second call must go to another.
        """
        before = len(self.noted(name, "begin"))

        def begun() -> int:
            return len(self.noted(name, "begin")) - before

        self.close_gate()
        start()
        self.wait_until(begun, "the first call has the lock")
        start()
        self.wait_until(lambda: is_kept_out() or begun() > 1, "the second call meets the lock")
        assert begun() == 1, "two calls have the lock at once"
        self.open_gate()

    def check_hand_over(self, send: Callable[[], object]) -> None:
        """Send invoice 8 twice. Check that the second call waits in another process, and then gets its turn."""
        self.meet_holder("invoice8", send, lambda: self.waiters("invoice/8"))
        self.wait_until(lambda: len(self.noted("invoice8", "end")) == 2, "both calls end")
        self.check_turns("invoice8", 2)
        assert len(set(self.noted("invoice8", "begin"))) == 2, "one process did all the work, so the step shows nothing"

    def check_former_holders(self, call: Callable[[str, str], object], *losers: str, later: str = "bystand") -> None:
        """Check that the work of a failed block, and that of each function that loses its lock, is refused.

        `call` begins a function of `late.py` with a name. After each former holder, other work must write.
        """
        for function in (*losers, "fail"):
            name, count = f"former-{function}", 2 if function == "fail" else 1
            self.close_gate()
            call(function, name)
            self._wait_for_notes(name, count, "begin")
            if function != "fail":
                self.client.delete(self.client.holder(name).key)
            with self.client.lock(name, wait=WAIT_S):
                self.open_gate()
                self._wait_for_notes(name, count, "refused", "wrote")
            assert self.client.get(f"late/{name}") is None, f"the work of {function} writes under the next holder"
            call(later, name := f"after-{function}")
            self._wait_for_notes(name, 2, "refused", "wrote")
            assert not self.noted(name, "refused"), f"other work is refused after {function}"

    def _wait_for_notes(self, name: str, count: int, *events: str) -> None:
        self.wait_until(lambda: sum(len(self.noted(name, one)) for one in events) == count, f"{name} notes {events}")

    def check_turns(self, name: str, acknowledged: int) -> None:
        """Check that the holders have never overlapped, and that each acknowledged update is there."""
        holders = self.noted(name, "begin")
        assert self._lines(name) == [f"{event} {pid}" for pid in holders for event in ("begin", "end")], "an overlap"
        count = int((self.notes / f"{name}.count").read_text())
        assert count == acknowledged, f"{acknowledged} updates were acknowledged, and {count} are there"
        print(f"   {name}: {count} turns in {len(set(holders))} processes")
