"""Authentication on three real nodes: a lost root password, many logins at once, and tokens that outlive restarts."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

import coord
from coord.errors import Unauthenticated
from tests.integration.conftest import clusters
from tests.integration.processes import ProcessCluster
from tests.integration.security.test_auth import call, run

pytestmark = pytest.mark.slow

CROWD = 2_000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    """Three nodes with authentication enabled."""
    with clusters(tmp_path_factory.mktemp("users")) as make:
        cluster = make(3)
        cluster.start()
        with coord.connect_sync(cluster["n1"].endpoint, timeout=30) as client:
            for name in ("root", "ann"):
                client.user_add(name, "old")
            client.role_add("all")
            client.role_grant("all", "readwrite", "", prefix=True)
            client.user_grant("ann", "all")
            client.user_grant("root", "root")
            client.auth_enable()
        yield cluster


@pytest.mark.nightly
def test_many_clients_log_in_while_others_write(cluster: ProcessCluster) -> None:
    """A password costs 60 ms of a core. So many at once have stopped clusters elsewhere."""
    changes = {name: _metric(cluster, name, "coord_server_leader_changes_seen_total") for name in cluster.nodes}
    with (
        coord.connect_sync(cluster["n1"].endpoint, user="ann", password="old") as other,
        grpc.insecure_channel(cluster["n1"].endpoint) as channel,
        ThreadPoolExecutor(200) as threads,
    ):
        other.put("a", b"0")

        def log_in(number: int) -> bool:
            return bool(call(channel, "Auth/Authenticate", "ann", "old", gives="AuthenticateResponse")[1])

        logins = threads.map(log_in, range(CROWD))
        for number in range(100):
            other.put("a", b"%d" % number)
        assert all(logins)
    for name, before in changes.items():
        assert _metric(cluster, name, "coord_server_leader_changes_seen_total") == before


def test_a_token_outlives_the_process_that_issued_it(cluster: ProcessCluster) -> None:
    with grpc.insecure_channel(cluster["n1"].endpoint) as channel:
        _, token = call(channel, "Auth/Authenticate", "ann", "old", gives="AuthenticateResponse")
    for name in cluster.nodes:
        assert cluster[name].terminate() == 0
        cluster[name].start()
    for name in cluster.nodes:
        with grpc.insecure_channel(cluster[name].endpoint) as channel:
            call(channel, "KV/Put", b"a", b"1", gives="PutResponse", token=token)


@pytest.mark.nightly
def test_a_root_password_that_is_reset_on_one_host_works_on_all_members(cluster: ProcessCluster) -> None:
    with coord.connect_sync(cluster["n3"].endpoint, user="root", password="old") as root:
        root.user_list()
        reset = f"auth reset-root --data-dir={cluster['n2'].data} --interactive=false"
        assert run(cluster["n2"], reset, b"found\n") == (0, "Password updated\n")
        # The command waits only for n2. This login is linearizable, so n3 has the new password after it.
        assert run(cluster["n3"], "--user=root:found user list")[0] == 0
        with pytest.raises(Unauthenticated):
            root.user_list()
    for name in cluster.nodes:
        assert run(cluster[name], "--user=root:found user list") == (0, "ann\nroot\n")
        assert run(cluster[name], "--user=root:old user list")[0] == 2


def _metric(cluster: ProcessCluster, name: str, metric: str) -> str:
    return next(line for line in cluster[name].http("/metrics")[1].splitlines() if line.startswith(f"{metric} "))
