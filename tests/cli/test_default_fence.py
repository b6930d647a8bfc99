"""The default fence of a script's writes, against real nodes.

Most tests take the variables of a real `coord lock`, and write from this process, which is in the same session.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from coord import BlockingClient, connect_sync
from coord.cli.guardian.process import FENCE_VARIABLE
from coord.client.sync.driver import BlockingDriver
from coord.limits import MAX_TXN_OPS_DEFAULT
from coord.protocol.cluster_ids import restored_id
from coord.testing.local_node import local_node
from tests.cli.runners import RUN_WAIT_S, SOURCE, clean_environ
from tests.cli.test_command import coord
from tests.cli.test_fence_flag import PATIENT, WRITES, client, endpoint, revision

__all__ = ["client", "endpoint"]
pytestmark = pytest.mark.slow
PROGRAM = [sys.executable, "-m", "coord"]
COORD = shlex.join(PROGRAM)
SHOW = "env -0; echo"
"""Prints the environment, and then an empty line."""
WAIT = "exec sleep 600"
CLUSTER_FIELD = 3

type Variables = dict[str, str]


@contextmanager
def running(endpoint: str, holder: str, script: str, **more: str) -> Iterator[subprocess.Popen[bytes]]:
    environ = clean_environ(PYTHONPATH=str(SOURCE), COORD_ENDPOINTS=endpoint, **PATIENT | more)
    words = [*PROGRAM, *holder.split(), "--ttl=600", "--", "sh", "-c", script]
    with subprocess.Popen(words, env=environ, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.terminate()
            process.wait(RUN_WAIT_S)


def read_line(process: subprocess.Popen[bytes]) -> str:
    assert process.stdout is not None
    return os.fsdecode(process.stdout.readline())


def read_variables(process: subprocess.Popen[bytes]) -> Variables:
    text = ""
    while not text.endswith("\0\n"):
        text += (line := read_line(process))
        assert line
    pairs = (one.partition("=") for one in text.split("\0"))
    return {name: value for name, _, value in pairs if name.startswith("COORD_")}


@contextmanager
def held(endpoint: str, holder: str = "lock caf\udce9", **more: str) -> Iterator[Variables]:
    with running(endpoint, holder, f"{SHOW}; {WAIT}", **more) as process:
        yield read_variables(process)


@pytest.fixture(scope="module")
def lost(endpoint: str) -> Variables:
    """The variables of a script whose lock is no longer held."""
    with held(endpoint) as variables:
        return variables


def changed(variables: Variables, position: int, word: object) -> Variables:
    words = variables[FENCE_VARIABLE].split(" ")
    words[position] = str(word)
    return variables | {FENCE_VARIABLE: " ".join(words)}


def is_refused(variables: Variables, line: str = "put k 1", stdin: str = "") -> bool:
    status, stdout, stderr = coord(line, stdin.encode(), **variables)
    if status == 0:
        return False
    assert (status, stdout) == (1, "")
    assert all(words in stderr for words in ("fence lost", "no longer held", "--fence=false")), stderr
    return True


def test_each_write_needs_the_lock_unless_it_opts_out(endpoint: str, client: BlockingClient) -> None:
    writes = [*((line, "") for line in WRITES), ("txn", "\nput k 1\n\n\n"), ("txn", 'mod("x") > "0"\n\n\ndel old\n\n')]

    def revisions_of(variables: Variables, line: str, stdin: str) -> int:
        client.delete("n")
        before = client.put("old", b"")
        was_refused = is_refused(variables, line, stdin)
        assert was_refused == (revision(client) == before), line
        return revision(client) - before

    with held(endpoint) as variables:
        for line, stdin in writes:
            assert revisions_of(variables, line, stdin) == 1, line
    for line, stdin in writes:
        assert revisions_of(variables, line, stdin) == 0, line
        assert revisions_of(variables, f"{line} --fence=false", stdin) == 1, line


def test_a_transaction_that_only_reads_is_fenced_only_on_request(lost: Variables) -> None:
    assert not is_refused(lost, "txn", "\nget k\n\nget k\n\n")
    status, _, stderr = coord("txn --fence", b"\nget k\n\n\n", **lost)
    assert (status, "fence lost" in stderr) == (1, True)


@pytest.mark.parametrize("namespace", ["shop/", "other/", ""])
def test_a_full_transaction_is_still_fenced(endpoint: str, client: BlockingClient, namespace: str) -> None:
    full = 'mod("x") = "0"\n' * MAX_TXN_OPS_DEFAULT + "\nput k 1\n\n\n"
    with held(endpoint) as variables:
        variables["COORD_NAMESPACE"] = namespace
        assert coord("txn", full.encode(), **variables)[:2] == (0, "SUCCESS\n\nOK\n")
    assert is_refused(variables, "txn", full)


def test_the_default_gives_no_allowance_beyond_a_quota(endpoint: str, client: BlockingClient) -> None:
    client.quota_set("shop/full/", keys_max=1)
    client.put("full/one", b"")
    with held(endpoint) as variables:
        for line in ("put full/k 1", "increment full/n", "txn"):
            assert "quota exceeded" in coord(line, b"\nput full/k 1\n\n\n", **variables)[2]
        assert coord("put full/k 1 --fence", **variables)[0] == 0


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize(("of_lock", "of_write"), [("shop/", "a b/"), ("shop/", ""), ("", "shop/"), ("a ü/", "a")])
def test_a_write_in_another_namespace_is_fenced(endpoint: str, of_lock: str, of_write: str) -> None:
    with held(endpoint, COORD_NAMESPACE=of_lock) as variables:
        variables["COORD_NAMESPACE"] = of_write
        assert not any(is_refused(variables, line) for line in ("put k here", "increment m", "queue put p a"))
    assert all(is_refused(variables, line) for line in ("put k late", "increment m", "queue put p a"))
    with connect_sync(endpoint, timeout=60) as whole:
        assert whole.get(f"{of_write}k").value == b"here"


def test_only_the_cluster_of_the_lock_is_fenced_through_any_endpoint(endpoint: str, lost: Variables) -> None:
    elsewhere = {"COORD_ENDPOINTS": endpoint.replace("127.0.0.1", "localhost")}
    assert elsewhere["COORD_ENDPOINTS"] != endpoint
    assert is_refused(lost | elsewhere)
    cluster_id = int(lost[FENCE_VARIABLE].split(" ")[CLUSTER_FIELD])
    assert not is_refused(changed(lost, CLUSTER_FIELD, cluster_id + 1))
    relative = changed(lost, CLUSTER_FIELD, restored_id(cluster_id, 7))
    assert is_refused(relative), "a restored cluster has taken the place of the lock's"
    assert not is_refused(relative | elsewhere), "a copy runs beside it"


@pytest.mark.nightly
def test_another_cluster_and_its_users(lost: Variables) -> None:
    lines = ("put app/k 1", "increment app/n", "queue put app/q a")
    with local_node() as other, connect_sync(other, timeout=60) as admin:
        assert not any(is_refused(lost | {"COORD_ENDPOINTS": other}, line) for line in lines)
        for name in ("root", "reader", "blind"):
            admin.user_add(name, "secret")
            admin.role_add(name)
            admin.user_grant(name, name)
        for name in ("reader", "blind"):
            admin.role_grant(name, "readwrite", "shop/app/", prefix=True)
        admin.role_grant("reader", "read", "locks/", prefix=True)
        admin.auth_enable(insecure=True)
        with held(other, "lock a --namespace=locks/ --user=root:secret") as variables:
            reader = variables | {"COORD_USER": "reader:secret"}
            blind = variables | {"COORD_USER": "blind:secret"}
            assert not is_refused(reader, lines[0])
            for user in (reader, blind):
                assert "permission denied" in coord("put forbidden 1", **user)[2]
        assert all(is_refused(reader, line) for line in lines)
        assert [coord(line, **blind)[:2] for line in lines] == [(0, "OK\n"), (0, "2\n"), (0, "OK\n")]


@pytest.mark.parametrize(
    "change",
    [{"COORD_LOCK_KEY": "inner/7"}, {"COORD_LOCK_REV": "99999"}, {"COORD_LOCK_KEY": ""}, {FENCE_VARIABLE: "1 2"}],
    ids=["a nested command of 2.0", "the same with its token", "no key", "unknown form"],
)
def test_variables_that_do_not_belong_together_give_no_fence(lost: Variables, change: Variables) -> None:
    assert not is_refused(lost | change)


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_a_later_session_with_the_same_id_is_not_fenced(lost: Variables, monkeypatch: pytest.MonkeyPatch) -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as leader:
        monkeypatch.setattr(os, "getsid", lambda _: leader.pid)
        reused = changed(lost, 0, leader.pid)
        assert not is_refused(reused)
    assert is_refused(reused), "a session whose leader has gone may be the guardian's"


def test_outside_a_lock_a_write_makes_no_further_request(endpoint: str, monkeypatch: pytest.MonkeyPatch) -> None:
    sent = []
    send = BlockingDriver.send
    monkeypatch.setattr(BlockingDriver, "send", lambda *arguments: sent.append(arguments) or send(*arguments))
    assert coord("put k 1", COORD_ENDPOINTS=endpoint, **PATIENT)[0] == 0
    assert [request.is_write for _, request, _ in sent] == [False, True]


def test_outside_a_lock_a_write_does_not_load_the_guardian(endpoint: str) -> None:
    environ = clean_environ(PYTHONPATH=str(SOURCE), PYTHONPROFILEIMPORTTIME="1", COORD_ENDPOINTS=endpoint, **PATIENT)
    done = subprocess.run([*PROGRAM, "put", "k", "1"], env=environ, capture_output=True, text=True, check=True)
    # A command that has to wait loads everything, so look only at what came before the client.
    before, client_module, _ = done.stderr.partition("coord.client.sync.client")
    assert client_module
    assert "coord.cli.guardian" not in before


@pytest.mark.nightly_but(4)
@pytest.mark.parametrize(
    ("holder", "before", "status"),
    [
        ("lock a", "timeout 600", 1),
        ("elect a me", "", 1),
        ("once a --id=1", "", 1),
        ("queue work q --attempts=1", "", 1),
        ("once a --id=1 --at-most-once", "", 0),
        ("lock a", f"{sys.executable} -c 'import os, sys; os.setsid(); os.execvp(sys.argv[1], sys.argv[1:])'", 0),
        ("lock a", f"{COORD} register api host:80 --", 1),
    ],
    ids=["own group", "elect", "once", "queue work", "at most once", "daemon", "register"],
)
def test_which_processes_are_fenced(
    endpoint: str, client: BlockingClient, holder: str, before: str, status: int, tmp_path: Path
) -> None:
    os.mkfifo(go := tmp_path / "go")
    work = f'trap "" TERM; {SHOW}; read line < {go}; {COORD} put k 1 > /dev/null; echo $?'
    with running(endpoint, holder, f"{before} sh -c {shlex.quote(work)}; true") as process:
        client.delete(read_variables(process)["COORD_LOCK_KEY"])
        go.write_text("\n")
        assert read_line(process) == f"{status}\n"
    assert (client.get("k") is None) == bool(status)


def test_the_innermost_lock_counts(endpoint: str, client: BlockingClient) -> None:
    nested = f"{COORD} lock inner -- sh -c '{SHOW}'; {COORD} once job --id=1 --at-most-once -- sh -c '{SHOW}'"
    with running(endpoint, "lock outer", f"{nested}; {SHOW}; {WAIT}") as process:
        inner, job, outer = (read_variables(process) for _ in range(3))
        assert (is_refused(inner), is_refused(outer)) == (True, False)
    assert (is_refused(job), is_refused(outer)) == (False, True)
