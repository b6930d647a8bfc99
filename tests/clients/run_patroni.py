"""Patroni, which manages two PostgreSQL nodes through etcd's JSON gateway. Its leader is killed and replaced."""

from __future__ import annotations

import json
import os
import shutil
import signal
import tempfile
import urllib.request
from contextlib import ExitStack, suppress
from pathlib import Path

from attrs import define, field

from bench.launcher import free_port, until
from scripts.needs import find
from tests.integration.processes import ProcessCluster

from .tools import LINES_KEPT, TIMEOUT_S, Fault, run, started

TTL_S = 20
"""The shortest TTL that Patroni accepts. A dead leader is replaced after this time."""
USER = "postgres" if os.geteuid() == 0 else None
"""PostgreSQL does not run as root."""


@define(eq=False)
class PatroniNode:
    """One PostgreSQL node, and the Patroni that runs it."""

    name: str
    directory: Path
    port: int = field(factory=free_port)
    rest_port: int = field(factory=free_port)
    _life: ExitStack = field(factory=ExitStack)

    def configure(self, cluster: ProcessCluster) -> None:
        """Write Patroni's configuration, as a user would."""
        login = {"username": "postgres", "password": "postgres"}
        rest = f"127.0.0.1:{self.rest_port}"
        address = f"127.0.0.1:{self.port}"
        settings = {
            "scope": "clients",
            "name": self.name,
            "etcd3": {"hosts": cluster.endpoints, **self._access(cluster.credentials)},
            "restapi": {"listen": rest, "connect_address": rest},
            "bootstrap": {
                "dcs": {"ttl": TTL_S, "loop_wait": 2, "retry_timeout": 8, "postgresql": {"use_pg_rewind": True}},
                "initdb": [{"encoding": "UTF8"}, "data-checksums"],
            },
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "data_dir": str(self.directory / "data"),
                "bin_dir": str(Path(find("postgres")).resolve().parent),
                "authentication": {"superuser": login, "replication": login},
                "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
                "pgpass": str(self.directory / "pgpass"),
                "parameters": {"unix_socket_directories": str(self.directory)},
            },
        }
        (self.directory / "patroni.yml").write_text(json.dumps(settings))  # JSON is valid YAML

    def _access(self, credentials: tuple[str, ...]) -> dict[str, str]:
        """Return Patroni's settings for a secured cluster, with copies of the files that its user may read."""
        if not credentials:
            return {}
        *files, user, password = credentials
        copies = [shutil.copy(file, self.directory) for file in files]
        settings = dict(zip(("cacert", "cert", "key"), copies, strict=True))
        return {"protocol": "https", "username": user, "password": password, **settings}

    def start(self) -> None:
        """Start Patroni, which starts PostgreSQL."""
        self._life.callback(self._kill_postgres)
        log = self._life.enter_context((self.directory / "log").open("ab"))
        command = (find("patroni"), str(self.directory / "patroni.yml"))
        self._life.enter_context(started(*command, stdout=log, stderr=log, cwd=self.directory, user=USER, group=USER))

    def kill(self) -> None:
        """Kill both, as a power failure would."""
        self._life.close()

    def _kill_postgres(self) -> None:
        with suppress(FileNotFoundError, ProcessLookupError):
            os.kill(int((self.directory / "data" / "postmaster.pid").read_text().split()[0]), signal.SIGKILL)

    def is_now(self, role: str) -> bool:
        """Return whether Patroni reports this role for its node: leader or replica."""
        with suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{self.rest_port}/{role}", timeout=5):
            return True
        return False

    def sql(self, text: str) -> str:
        address = ("--host=127.0.0.1", f"--port={self.port}", "--username=postgres", "--dbname=postgres")
        return run(find("psql"), *address, "--no-psqlrc", "--tuples-only", "--no-align", f"--command={text}")

    def has(self, rows: str) -> bool:
        """Return whether the test's table exists and has these rows."""
        with suppress(Fault):
            return self.sql("SELECT what FROM told") == rows
        return False


def check(cluster: ProcessCluster) -> None:
    with tempfile.TemporaryDirectory() as directory:
        place = Path(directory)
        nodes = [PatroniNode(name, place / name) for name in ("one", "two")]
        for node in nodes:
            node.directory.mkdir(mode=0o700)
            node.configure(cluster)
        if USER:
            for path in (place, *place.rglob("*")):
                shutil.chown(path, USER, USER)
        try:
            replace_a_leader(cluster, nodes)
        except AssertionError as error:
            logs = [line for node in nodes for line in (node.directory / "log").read_text().splitlines()[-LINES_KEPT:]]
            raise Fault("\n".join([str(error), *logs])) from None
        finally:
            for node in nodes:
                node.kill()


def replace_a_leader(cluster: ProcessCluster, nodes: list[PatroniNode]) -> None:
    """Kill PostgreSQL's leader and coord's leader together."""
    for node in nodes:
        node.start()
    until(lambda: any(node.is_now("primary") for node in nodes), TIMEOUT_S, "a leader")
    leader, other = sorted(nodes, key=lambda node: not node.is_now("primary"))
    until(lambda: other.is_now("replica"), TIMEOUT_S, "a replica")
    leader.sql("CREATE TABLE told (what text); INSERT INTO told VALUES ('before')")
    until(lambda: other.has("before\n"), TIMEOUT_S, "what is written is replicated")
    cluster[cluster.leader()].kill()
    leader.kill()
    until(lambda: other.is_now("primary"), TIMEOUT_S, "another leader")
    until(lambda: other.sql("SELECT pg_is_in_recovery()") == "f\n", TIMEOUT_S, "it takes writes")
    other.sql("INSERT INTO told VALUES ('after')")
    cluster.restore()
    leader.start()
    until(lambda: leader.is_now("replica"), TIMEOUT_S, "the first leader comes back as a replica")
    until(lambda: leader.has("before\nafter\n"), TIMEOUT_S, "it has what it missed")
